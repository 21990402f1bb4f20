"""Test that `oah blobs prune` deletes only with a database that owns the store."""

import contextlib
import sqlite3
import time
from datetime import timedelta

import pytest
from click.testing import CliRunner

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.sql.store import open_store
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.bootstrap.maintenance.storage_limits import open_session_storage
from oah.cli.main import oah
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.ports.store.protocol import Settlement
from oah.ports.telemetry import NullTelemetry
from oah.services.maintenance.storage import StorageUpkeep
from oah.settings import Settings
from tests.support.harnesses.store_driver import StoreDriver, fence_of

HOUR = 3600


class Deployment:
    """A database, which uses the blob store in `root`."""

    def __init__(self, root, name, stack, *, copy_of=None):
        self.root, self.path, self._stack = root, root / f"{name}.db", stack
        self.url = f"sqlite:///{self.path}"
        if copy_of is not None:
            with (
                contextlib.closing(sqlite3.connect(copy_of)) as old,
                contextlib.closing(sqlite3.connect(self.path)) as new,
            ):
                old.backup(new)
        self.store = stack.enter_context(contextlib.closing(open_store(self.url)))
        self.store.migrate()
        self.blobs = DirectoryBlobs(root / "blobs")
        storage = stack.enter_context(open_session_storage(Settings(database_url=self.url, data_dir=root)))
        self._upkeep = StorageUpkeep(storage, SystemClock(), NullTelemetry(), timedelta(hours=1))

    def copy(self):
        return Deployment(self.root, "copy", self._stack, copy_of=self.path)

    def other(self):
        return Deployment(self.root, "other", self._stack)

    def start(self):
        self._upkeep.begin()
        self.lead()

    def lead(self):
        self._upkeep(lambda: True)

    def work(self, *, ago=HOUR):
        """Complete a run in a new session, and return the keys of its blobs."""
        at = int(time.time() - ago)
        ids = SystemIds(milliseconds=lambda: at * 1000)
        session, run = ids.new("ses"), ids.new("run")
        keys = {f"homes/{session}/s00000001-{at}-0.snapshot", f"recordings/{run}/1.cast"}
        for key in keys:
            self.blobs.put(key, b"work")
        driver = StoreDriver(self.store, self.url)
        driver.session(session)
        driver.submit(session, run)
        home = SessionHome(mode=HomeMode.LOCAL, host="h", place="p", cwd="/w", snapshot=min(keys), generation=1)
        fence = fence_of(driver.start(session))
        self.store.attempts.settle([Settlement(fence, Outcome(RunStatus.COMPLETED, home=home))])
        return keys

    def run(self, line):
        return CliRunner().invoke(oah, line.split(), env={"OAH_DATABASE_URL": self.url, "OAH_DATA_DIR": str(self.root)})

    def refusal(self, options=""):
        """Return the error of a prune, which must delete nothing."""
        before = set(self.blobs.keys())
        result = self.run(f"blobs prune --yes {options}")
        assert result.exit_code and set(self.blobs.keys()) == before
        return result.stderr

    def pruned(self, options=""):
        before = set(self.blobs.keys())
        result = self.run(f"blobs prune --yes {options}")
        assert result.exit_code == 0, result.stderr
        return before - set(self.blobs.keys())


@pytest.fixture
def live(tmp_path, sqlite_url):
    with contextlib.ExitStack() as stack:
        yield Deployment(tmp_path, "live", stack, copy_of=sqlite_url.removeprefix("sqlite:///"))


def test_database_that_knows_no_stored_session_never_owns_the_store(live):
    live.work()
    wrong = live.other()
    wrong.start()
    wrong.lead()
    assert wrong.run("db hold").exit_code == 0
    assert "knows none of the 1 session(s)" in wrong.refusal("--delete-unknown-sessions")
    assert "knows no stored session" in wrong.run("blobs verify").stderr
    assert live.pruned() == set(), "the wrong database has left no mark"


def test_shared_store_is_refused_until_the_other_deployment_is_retired(live):
    live.lead()
    live.work()
    second = live.other()
    second.lead()
    theirs = second.work()
    second.lead()
    assert all("shares this blob store" in each.refusal("--delete-unknown-sessions") for each in (live, second))
    assert "no other deployment" in live.refusal("--retired typo")
    name = second.store.retention.sessions.read_deployment().id
    assert "may still be in use" in live.refusal(f"--retired {name}")
    assert live.pruned(f"--retired {name} --delete-unknown-sessions") == {*theirs, f"deployments/{name}"}


@pytest.mark.parametrize("ago", [HOUR, 0])
def test_outdated_copy_needs_its_own_confirmation(live, ago):
    live.work()
    copy = live.copy()
    live.work(ago=ago)
    error = copy.refusal()
    assert all(part in error for part in ("copy.db", "knows 1 of the 2", "%) would go", "may still be in use"))


def test_restored_database_prunes_the_work_since_its_backup(live):
    live.start()
    restored = live.copy()
    lost = live.work()
    restored.run("db hold")
    restored.lead()
    assert restored.pruned() == lost


def test_prune_spares_the_work_that_the_database_gets_back_during_the_question(live, monkeypatch):
    def restore_again(*_, **__):
        with (
            contextlib.closing(sqlite3.connect(live.path)) as old,
            contextlib.closing(sqlite3.connect(restored.path)) as new,
        ):
            old.backup(new)
        return True

    live.start()
    restored = live.copy()
    lost = live.work()
    restored.run("db hold")
    restored.lead()
    monkeypatch.setattr("click.confirm", restore_again)
    result = restored.run("blobs prune")
    assert (result.exit_code, "would go" in result.stderr) == (0, True), result.output
    assert lost <= set(live.blobs.keys())


def test_write_after_a_restore_shows_that_the_original_still_runs(live):
    live.work()
    restored = live.copy()
    live.work()
    restored.run("db hold")
    live.work(ago=-2)
    assert "may still be in use" in restored.refusal()


def test_restore_does_not_explain_the_sessions_of_a_deployment_without_a_mark(live):
    live.work()
    live.other().work()
    live.lead()
    restored = live.copy()
    restored.run("db hold")
    restored.lead()
    assert "may still be in use" in restored.refusal()


@pytest.mark.parametrize("has_mount_point", [True, False])
def test_copy_refuses_a_source_without_the_databases_session_files(live, has_mount_point):
    assert live.run(f"blobs copy {live.root}/new").exit_code == 0, "a new deployment has nothing to copy"
    live.work()
    (live.root / "blobs").rename(live.root / "unmounted")
    if has_mount_point:
        (live.root / "blobs").mkdir()
    result = live.run(f"blobs copy {live.root}/new")
    assert (result.exit_code, result.stdout) == (5, "")
    assert "has no session files" in result.stderr


def test_copy_onto_the_configured_store_warns(live):
    live.work()
    assert "is the configured store" in live.run(f"blobs copy {live.root}/blobs/").stderr
    assert live.run(f"blobs copy {live.root}/new").stderr == ""
