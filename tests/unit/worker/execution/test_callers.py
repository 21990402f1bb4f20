"""Which sessions get the keys of the user who runs `oah exec`."""

from types import SimpleNamespace

import pytest

from oah.core.policy.providers.caller import Caller
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.errors import NotFound
from oah.runtime.exec_records import ExecRecords
from oah.worker.execution.callers import Callers

KEYS = CallerKeys(caller=Caller(session_id="ses_own"), keys={"CALLER_KEY": "dummy-key"})
ORIGINS = {
    "ses_own": {},
    "ses_child": {"parent_run_id": "run_of_ses_own"},
    "ses_fork": {"home": SimpleNamespace(forked_from="ses_child")},
    "ses_stranger": {},
    "ses_strangers_child": {"parent_run_id": "run_of_ses_stranger"},
    "ses_orphan": {"home": SimpleNamespace(forked_from="ses_deleted")},
}


def get_session(session_id, _workspace_id=None):
    if session_id not in ORIGINS:
        raise NotFound(session_id)
    return SimpleNamespace(
        options={},
        cwd=None,
        worktree=None,
        **{"id": session_id, "workspace_id": "default", "home": None, "parent_run_id": None, **ORIGINS[session_id]},
    )


STORE = SimpleNamespace(
    sessions=SimpleNamespace(get_session=get_session, get_acting_session=get_session),
    runs=SimpleNamespace(get_run=lambda run_id, _: SimpleNamespace(session_id=run_id.removeprefix("run_of_"))),
)


@pytest.mark.parametrize("recorded", [True, False])
def test_only_a_recorded_session_and_its_descendants_get_the_keys(tmp_path, recorded):
    records = ExecRecords(tmp_path)
    if recorded:
        records.add("ses_own", "private-0123456789ab")
    callers = Callers(STORE, records, lambda _: KEYS)
    served = [name for name in ORIGINS if callers.find_caller_keys(get_session(name)) == KEYS]
    assert served == (["ses_own", "ses_child", "ses_fork"] if recorded else [])


def test_descendants_inherit_a_recorded_umask(tmp_path):
    records = ExecRecords(tmp_path)
    records.set_umask("ses_own", 0)
    callers = Callers(STORE, records, lambda _: KEYS)
    assert [callers.find_umask(get_session(name)) for name in ORIGINS] == [0, 0, 0, 0o022, 0o022, 0o022]
