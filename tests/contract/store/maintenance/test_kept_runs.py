"""Retention keeps the runs that describe an open task, and no others."""

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.core.model.repositories.repository import Publication
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.ports.store.protocol import RunFilter, Settlement
from tests.support.harnesses.retention import DAY, age_all, done, prune
from tests.support.harnesses.store_driver import fence_of


def test_task_keeps_its_first_published_captured_and_last_runs_until_it_is_closed(store_driver, tmp_path):
    def list_kept():
        age_all(store_driver, 400 * DAY)
        prune(store_driver, DirectoryBlobs(tmp_path / "blobs"))
        return sorted(each.id for each in store.runs.list_runs(RunFilter()).items)

    store = store_driver.store
    done(store_driver, "plain", store_driver.session("plain"))
    task = store_driver.session("task")
    store.sessions.update_session(task, None, {"options": {"repository": {"url": "https://forge.test/a/b"}}})
    captured = RunReport(session_diff=DiffSummary(files=1))
    published = RunReport(session_diff=DiffSummary(files=1), publication=Publication(branch="b"))
    outcomes = [
        Outcome(RunStatus.COMPLETED, report=each) for each in (captured, published, published, captured, captured)
    ]
    outcomes.append(Outcome(RunStatus.FAILED, "noise\n" * 99 + "Reason\r\n", error=RunError("exit_nonzero", "2")))
    for number, outcome in enumerate(outcomes):
        store_driver.submit(task, f"r{number}")
        store.attempts.settle([Settlement(fence_of(store_driver.start(task)), outcome)])
    store_driver.behind.query("""UPDATE sessions SET checkout = '{"approval": {"run_id": "r3"}}'""")
    assert list_kept() == ["r0", "r2", "r3", "r4", "r5"]
    store_driver.behind.query("UPDATE sessions SET checkout = NULL")
    assert list_kept() == ["r0", "r2", "r4", "r5"]
    assert store.tasks.read_work([task])[task].last.last_output_line == "Reason"
    store_driver.behind.query("UPDATE sessions SET state = 'closed'")
    assert list_kept() == []
