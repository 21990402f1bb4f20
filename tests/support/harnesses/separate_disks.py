"""A fleet with the chart's storage settings, whose two workers share no files."""

import contextlib
import tempfile
from pathlib import Path

from oah.testing.fleet import Fleet
from tests.support.plugins.warm import warm
from tests.support.servers.servers_redis import RealServer, valkey_binary


@contextlib.contextmanager
def fleet_with_separate_disks(postgres_server, env, *, worker_starter=None):
    """Start the fleet. A worker's disk is beside `fleet.data_dir`, under the worker's name."""

    def start(words, **options):
        return (worker_starter if worker_starter and "worker" in words else warm())(words, **options)

    redis = RealServer("valkey", valkey_binary())
    with contextlib.ExitStack() as stack:
        # Landlock cannot hide a directory in /tmp.
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-", dir="/var/tmp")))
        root.chmod(0o755)
        stack.callback(redis.remove)
        redis.start()
        fleet = Fleet(
            root / "api",
            database_url=postgres_server.url(postgres_server.create(template="template0")),
            redis_url=redis.url,
            lease_seconds=15,
            env={
                "OAH_BUS__IN_CONTROLLER": "true",
                "OAH_HOMES_MODE": "archived",
                "OAH_BLOBS_URL": "database://",
                "OAH_SECRETS_KEY": "dummy-" * 8,
                **env,
            },
            own={name: {"OAH_DATA_DIR": str(root / name)} for name in ("worker-1", "worker-2")},
            starter=start,
            ready_within=180,
        )
        yield stack.enter_context(fleet)
