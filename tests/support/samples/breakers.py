"""Sessions, failures and workers for tests of circuit breakers and problems."""

from datetime import timedelta

from oah.core.model.dispatch.breaker import Failure
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.worker import WorkerReport, WorkerState
from oah.core.model.providers.provider_rules import ProviderRules
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.dispatch.breaker import add_failure
from oah.core.policy.dispatch.circuits import (
    find_provider_circuit,
    find_repository_circuit,
    find_worker_circuit,
    name_dependency,
)
from tests.support.samples.run_values import at

LANE = Lane("default", "coder")
RULES = ProviderRules(keys=("KEY",), endpoint="BASE_URL")
DELAY = timedelta(minutes=30)


def session_value(name="s", **fields):
    defaults = {"workspace_id": "default", "lane": LANE, "env": {"KEY": {"secret": "model-key"}}}
    return Session(id=name, state=SessionState.OPEN, created_at=at(0), **defaults | fields)


def failure_of(session, started_at, **fields):
    defaults = {"code": "provider_authentication", "is_repeatable": True, "follows_work": False, "max_delay": DELAY}
    defaults |= {"run_id": f"run_{session.id}", "circuit": find_provider_circuit(session, RULES)}
    return Failure(session_id=session.id, started_at=started_at, **defaults | fields)


def list_dependencies(session):
    return list(filter(None, (find_provider_circuit(session, RULES), find_repository_circuit(session))))


def worker_failure(name, started_at, worker="w.1", *, has_dependency=False, **fields):
    """Return a crash of the agent program, or a failure to reach the session's git server or else its provider."""
    session = session_value(name, **fields)
    if not has_dependency:
        return failure_of(session, started_at, circuit=find_worker_circuit(session, worker), code="agent_not_ready")
    used = list_dependencies(session)[-1]
    code = "repository_unreachable" if session.repository else "provider_unavailable"
    circuit = find_worker_circuit(session, worker, [used])
    return failure_of(session, started_at, circuit=circuit, code=code, dependency=name_dependency(used))


def open_worker_breaker():
    breaker = None
    for name in "abc":
        breaker = add_failure(breaker, worker_failure(name, at(0)), at(0))
    return breaker


def worker_value(name="peer", **fields):
    defaults = {"id": f"{name}.1", "pool": LANE.pool, "profiles": (LANE.profile,), "state": WorkerState.IDLE}
    defaults |= {"slots": 4, "busy": 0, "parked": 0, "cordoned": False, "draining": False, "storage_id": name}
    return WorkerReport(name=name, host="host", pid=1, version="0", started_at=at(0), **defaults | fields)
