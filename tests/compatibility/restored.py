"""Start current processes on the data that a release wrote."""

import json
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from oah.testing.fleet import Fleet
from tests.compatibility import stored_data, stored_people, stored_turns, stored_watch
from tests.compatibility.deployment import RELEASES, Api, run_cli
from tests.support.plugins.warm import warm


def unpack(archive_name: str, directory: Path) -> dict[str, Any]:
    """Extract an archive such as `0.2.0/sqlite` and return its manifest."""
    with tarfile.open(RELEASES / f"{archive_name}.tar.gz") as archive:
        archive.extractall(directory, filter="tar")
    stored_turns.install_profile(directory)
    stored_watch.install_profile(directory)
    return json.loads((directory / "manifest.json").read_text())


@contextmanager
def upgrade(request: pytest.FixtureRequest, directory: Path, **settings: str) -> Iterator[Api]:
    """Migrate the unpacked database and start a fleet on it."""
    url = f"sqlite:///{directory}/oah.db"
    if (dump := directory / "postgresql.sql").exists():
        server = request.getfixturevalue("postgres_server")
        name = server.create(template="template0")
        with server.connect(name) as connection:
            connection.execute(dump.read_bytes())
        url = server.url(name)
    run_cli(directory, "db", "upgrade", OAH_DATA_DIR=str(directory), OAH_DATABASE_URL=url)
    stored_people.extend_tokens(url)
    with stored_data.valkey(directory) as redis:
        assert bool(redis.client().dbsize()) == (directory / "dump.rdb").exists(), "the Redis snapshot was not loaded"
        env = stored_data.settings(directory) | settings
        fleet = Fleet(
            directory, workers=1, database_url=url, redis_url=redis.url, env=env, lease_seconds=30, starter=warm()
        )
        with fleet, Api(fleet) as api:
            yield api
