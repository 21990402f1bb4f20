"""Which session workers start, stay and stop, and how commands reach their supervisor."""

import json
import os
import signal
from types import SimpleNamespace

import pytest
from oah.cli.supervisor.caller_cache import CallerCache
from oah.cli.supervisor.session_workers import IDLE_SECONDS, SessionWorkers, WorkerRequest
from oah.cli.supervisor.unattended_work import UnattendedWork

from oah.cli.supervisor import control, exec_sessions, local_api, session_workers
from oah.cli.supervisor.stack import StackPlan
from oah.errors import AgentError, Unavailable
from oah.runtime.exec_records import ExecRecords
from tests.support import eventually


class Child:
    """A process that exits at the first signal."""

    pid = 1

    def __init__(self, lifeline, env):
        self.env, self.code = env, None
        self.lifeline, self.stdout = open(os.dup(lifeline), "rb"), open(os.devnull, "rb")  # noqa: SIM115

    def poll(self):
        return self.code

    def wait(self, timeout=None):
        return self.code

    def send_signal(self, number):
        self.code = -number


@pytest.fixture
def stack(tmp_path):
    state = SimpleNamespace(now=0.0, children=[])

    def start(words, *, lifeline, env, cwd):
        state.children.append(Child(lifeline, env))
        return state.children[-1]

    state.workers = SessionWorkers(StackPlan(tmp_path), sink=print, clock=lambda: state.now, starter=start)
    state.running = lambda: [child.code is None for child in state.children]
    yield state
    state.workers.stop(grace=1)
    for child in state.children:
        child.lifeline.close()


def request(pool="private-1", key="dummy-a"):
    return WorkerRequest(session={"pool": pool}, secrets={"KEY": key})


def use(stack, wanted):
    stack.workers.release(stack.workers.acquire(wanted), keep=True)
    stack.now += 1


def test_prepared_worker_gets_its_keys_through_the_pipe_and_is_replaced_when_they_change(stack):
    stack.workers.prepare()
    use(stack, request())
    use(stack, request())
    [first] = stack.children
    assert json.loads(first.lifeline.readline())["secrets"] == {"KEY": "dummy-a"} and "dummy-a" not in str(first.env)
    use(stack, request(key="dummy-b"))
    assert stack.running() == [False, True]


def test_outdated_worker_stays_for_the_command_that_uses_it(stack):
    first = stack.workers.acquire(request())
    use(stack, request(key="dummy-b"))
    assert stack.running() == [True, True]
    stack.workers.release(first, keep=True)
    assert stack.running() == [False, True]


def test_idle_workers_are_limited_and_expire_unless_their_pool_has_work(stack):
    for number in range(4):
        use(stack, request(f"private-{number}"))
    stack.workers.maintain({"private-0"})
    assert stack.running() == [True, False, True, True]
    stack.now += IDLE_SECONDS
    stack.workers.maintain({"private-0"})
    assert stack.running() == [True, False, False, False]


def test_killed_worker_is_restarted_for_its_command(stack):
    stack.workers.acquire(request())
    stack.children[0].send_signal(signal.SIGKILL)
    stack.now += 10
    stack.workers.maintain()
    assert json.loads(stack.children[1].lifeline.readline())["session"] == {"pool": "private-1"}


OWN_POOL = "private-0123456789ab"


@pytest.fixture
def up(tmp_path, monkeypatch, stack):
    """The supervisor of `oah up`, whose API has one session with a queued run in a private pool."""
    session = {"id": "ses_1", "pool": OWN_POOL, "active_run_id": None, "queued_count": 1}
    pages = {
        "/v1/pools": {"items": [{"pool": OWN_POOL, "sure": True, "ready": 1, "workers": 0}]},
        "/v1/sessions/ses_1": session,
    }
    monkeypatch.setattr(local_api, "fetch_page", lambda _, path, key: json.dumps(pages[path]))
    monkeypatch.setattr(session_workers, "is_ready", lambda *_: True)
    return exec_sessions.ExecSessions(StackPlan(tmp_path), stack.workers, print, has_workers=True), session


def test_up_starts_a_worker_only_for_a_session_that_exec_has_recorded(tmp_path, stack, up):
    supervisor, session = up
    ExecRecords(tmp_path).add("ses_2", "private-ba9876543210")
    supervisor._poll()
    assert stack.children == []
    ExecRecords(tmp_path).add("ses_1", OWN_POOL)
    supervisor._tried_at.clear()
    supervisor._poll()
    assert [json.loads(child.lifeline.readline())["session"] for child in stack.children] == [session]


def test_up_starts_no_worker_in_a_shared_pool_with_a_similar_name(stack, up):
    supervisor, session = up
    assert (supervisor.acquire(WorkerRequest(session=session | {"pool": "private-gpu"})), stack.children) == (None, [])


@pytest.fixture
def private(tmp_path, monkeypatch, stack):
    """A private server's unattended work. Its one session has a run, which the pools' load does not show."""
    session = {"id": "ses_1", "pool": OWN_POOL, "active_run_id": None, "queued_count": 1}
    pages = {"/v1/pools": {"items": []}, "/v1/sessions/ses_1": session}
    monkeypatch.setattr(local_api, "fetch_page", lambda _, path, key: json.dumps(pages[path]))
    api = local_api.LocalApi(StackPlan(tmp_path))
    callers = CallerCache(StackPlan(tmp_path), api.get_session)
    callers.remember(WorkerRequest(session=session, secrets={"KEY": "dummy-a"}))
    ExecRecords(tmp_path).add("ses_1", OWN_POOL)
    return UnattendedWork(api, stack.workers, callers, ExecRecords(tmp_path)), session, pages["/v1/pools"]["items"]


def test_detached_worker_outlasts_idleness_and_a_new_server_until_its_run_ends(stack, private):
    work, session, _ = private
    use(stack, request(OWN_POOL))
    work.detach("ses_1")
    stack.now += 2 * IDLE_SECONDS
    work.poll(adopt=False)
    stack.workers.maintain()
    stack.workers.stop_unused()
    assert (stack.running(), work.is_busy) == ([True], True)
    session["queued_count"] = 0
    work.poll(adopt=False)
    assert (stack.running(), work.is_busy) == ([False], False)


def test_private_server_adopts_work_only_on_request_and_gives_keys_only_to_recorded_pools(stack, private):
    work, _, pools = private
    names = (OWN_POOL, "default", "gpu", "private-ba9876543210")
    pools += [{"pool": name, "sure": True, "ready": 1, "workers": 0} for name in names]
    work.poll(adopt=False)
    assert stack.children == []
    work.poll(adopt=True)
    work.poll(adopt=True)
    requests = [json.loads(child.lifeline.readline()) for child in stack.children]
    served = sorted((each["session"]["pool"], each["secrets"]) for each in requests)
    assert served == [("default", None), (OWN_POOL, {"KEY": "dummy-a"})]


def test_command_queues_behind_a_prompt_from_the_console(tmp_path, stack, up):
    supervisor, session = up
    ExecRecords(tmp_path).add("ses_1", OWN_POOL)
    supervisor._adopt(session)
    session |= {"active_run_id": "run_1", "queued_count": 0}
    command = WorkerRequest(session=session, variables={"PATH": "/other"}, secrets={"KEY": "dummy-b"})
    stack.workers.release(supervisor.acquire(command), keep=True)
    assert (stack.running(), supervisor.read_secrets("ses_1")) == ([True], {"KEY": "dummy-b"})
    session["active_run_id"] = None
    supervisor.acquire(command)
    assert stack.running() == [False, True]


def test_up_keeps_the_keys_of_a_default_pool_session_and_starts_no_worker(tmp_path, stack, up):
    supervisor, session = up
    command = WorkerRequest(session={**session, "pool": "default"}, secrets={"KEY": "dummy-a"})
    assert supervisor.acquire(command) is None and stack.children == []
    assert supervisor.read_secrets("ses_1") == {}
    ExecRecords(tmp_path).add("ses_1", "default")
    assert supervisor.read_secrets("ses_1") == {"KEY": "dummy-a"}


def test_old_secrets_are_read_again_with_the_last_commands_variables(tmp_path, stack, monkeypatch):
    monkeypatch.setattr(CallerCache, "_load", lambda _, session, variables: {"FROM": variables.get("KEY", "up")})
    cache = CallerCache(StackPlan(tmp_path), lambda name: {"id": name}, clock=lambda: stack.now)
    assert cache.read_secrets("ses_1") == {"FROM": "up"}
    cache.remember(WorkerRequest(session={"id": "ses_1"}, variables={"KEY": "shell"}, secrets={"FROM": "command"}))
    assert cache.read_secrets("ses_1") == {"FROM": "command"}
    stack.now += IDLE_SECONDS + 1
    assert cache.read_secrets("ses_1") == {"FROM": "shell"}


class Supervisor:
    def __init__(self):
        self.released = []

    def describe(self):
        return {"url": "http://127.0.0.1:1"}

    def acquire(self, wanted):
        if not wanted.secrets["KEY"]:
            raise Unavailable("no worker")
        return wanted

    def read_secrets(self, session_id):
        if session_id == "ses_broken":
            raise AgentError("cannot read the rules", code="secret_missing")
        return {"KEY": "dummy-a"}

    def release(self, worker, *, finished):
        self.released.append((worker, finished))


@pytest.fixture
def served(tmp_path):
    data_dir, supervisor = tmp_path / ("long" * 40), Supervisor()
    data_dir.mkdir()
    server = control.ControlServer(control.listen(data_dir), control.read_token(data_dir), supervisor, lambda: None)
    yield data_dir, supervisor, server
    server.close()


def test_command_holds_a_worker_until_it_ends(served):
    data_dir, supervisor, server = served
    link = control.SupervisorLink.connect(data_dir)
    link.serve(request())
    assert (server.commands, supervisor.released) == (1, [])
    link.close()
    eventually(lambda: not server.commands)
    assert supervisor.released == [(request(), True)]
    link = control.SupervisorLink.connect(data_dir)
    with pytest.raises(Unavailable, match="no worker"):
        link.serve(request(key=""))
    link.close()


def test_worker_gets_secrets_until_the_supervisor_exits(served, monkeypatch):
    data_dir, _, server = served
    server.refuse_commands()
    assert control.SupervisorLink.connect(data_dir) is None
    assert control.request_secrets(data_dir, "ses_1") == {"KEY": "dummy-a"}
    with pytest.raises(AgentError, match="cannot read the rules"):
        control.request_secrets(data_dir, "ses_broken")
    monkeypatch.setattr(control, "read_token", lambda _: "guessed")
    with pytest.raises(Unavailable):
        control.request_secrets(data_dir, "ses_1")
    assert control.request_secrets(data_dir.parent, "ses_1") == {}


def test_no_link_without_the_token_or_to_another_user_or_a_stopped_server(served, monkeypatch):
    data_dir, _, server = served
    with monkeypatch.context() as patch:
        patch.setattr(control, "read_token", lambda _: "guessed")
        assert control.SupervisorLink.connect(data_dir) is None
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: os.getuid() + 1)
        assert control.SupervisorLink.connect(data_dir) is None
    server.close()
    assert control.SupervisorLink.connect(data_dir) is None
