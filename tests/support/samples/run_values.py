"""Runs for tests that need no store."""

from datetime import UTC, datetime, timedelta

from oah.core.model.runs.run import Run, RunClass, RunStatus


def at(seconds):
    return datetime(2030, 1, 1, tzinfo=UTC) + timedelta(seconds=seconds)


def run_value(run_id="run_1", **fields):
    defaults = {"position": 1, "status": RunStatus.COMPLETED, "created_at": at(0), "queued_at": at(0)}
    return Run(
        id=run_id,
        session_id="ses_1",
        workspace_id="shop",
        run_class=RunClass.INTERACTIVE,
        input="x",
        **defaults | fields,
    )
