"""Submit through an entry point without a worker, and read what was stored."""

from dataclasses import asdict

from oah.client import Client

_VARYING = "id key session_id created_at queued_at ended_at closed_at state status queued_count event_seq"
_SET_BY_A_CANCEL = "error deferred stop_reason cancel_requested_at cancel_requested_by"


class Submitted(BaseException):
    """Stops an entry point that would wait for its run."""


def stop_at_waits(monkeypatch):
    def stop(*args, **kwargs):
        raise Submitted

    monkeypatch.setattr(Client, "wait", stop)
    monkeypatch.setattr("oah.cli.commands.start.execute._follow_or_cancel", stop)


def read_stored(api, run_id, fixed_time):
    """Return a run's session and the run as a worker would read them. Other times than `fixed_time` become delays."""
    found = api.store.runs.get_run(run_id, None)
    session, run = asdict(api.store.sessions.get_session(found.session_id, None)), asdict(found)
    for name in ("due_at", "start_by"):
        if run[name] and run[name].isoformat() != fixed_time:
            run[name] = round((run[name] - run["created_at"]).total_seconds())
    for name in f"{_VARYING} {_SET_BY_A_CANCEL}".split():
        run.pop(name, None)
        session.pop(name, None)
    return session, run
