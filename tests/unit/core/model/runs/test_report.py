"""Test that a run's report survives the outcome spool."""

from contextlib import closing

from oah.adapters.sql.outcome_spool import SqliteOutcomeSpool
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.report import DiffSummary, RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.ports.store.types import Settlement
from tests.support.mocks.worker_doubles import fence


def test_report_survives_the_outcome_spool(tmp_path):
    report = RunReport(usage=Usage(input_tokens=1), source="acp", diff=DiffSummary(blob="b", files=1))
    settlement = Settlement(fence(), Outcome(RunStatus.COMPLETED, report=report, uploads_saved=True))
    with closing(SqliteOutcomeSpool(tmp_path / "history.db")) as spool:
        spool.save([settlement])
        assert spool.list_pending() == [settlement]
