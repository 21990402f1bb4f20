"""The in-process server behind `memory://`."""

import redis

from oah.adapters.embedded.memory import start_memory


def test_first_connections_share_a_database_that_already_exists():
    """fakeredis creates a database without a lock, so two first connections could each get their own."""
    memory = start_memory()
    memory.settings["server"].dbs.default_factory = None
    pool = redis.ConnectionPool(connection_class=memory.connection_class, **memory.settings)

    assert redis.Redis(connection_pool=pool).set("key", "value")
