"""Which session `oah exec` uses beside `oah up`, and whether it gets the user's keys."""

import os
import socket
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from oah.cli.commands.start import continuation, exec_server, execute
from oah.cli.commands.start.exec_options import ExecOptions
from oah.cli.commands.start.exec_session import open_session
from oah.cli.commands.start.server_choice import choose_server
from oah.cli.commands.work.diffs import DISCARDED
from oah.core.policy.sessions.exec_pools import is_exec_pool
from oah.errors import Conflict, InvalidRequest, NotFound
from oah.runtime.exec_records import ExecRecords
from oah.worker.profile_checks import PENDING

URL = "http://127.0.0.1:1"
SESSION = {"id": "ses_1", "pool": "default", "state": "open", "cwd": None, "worktree": None, "env": {}, "metadata": {}}
SESSION |= {"own_permissions": False}


@pytest.fixture
def up(tmp_path, monkeypatch):
    """A user with an exported key, beside their own `oah up`. `run` does the work of a command up to its prompt."""
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path), "ANTHROPIC_API_KEY": "dummy-key"})
    monkeypatch.chdir(tmp_path)
    link = Mock(url=URL, has_workers=True, repositories=[Path("/allowed")])
    client = Mock(
        create_session=lambda **spec: SESSION | spec,
        workspace=lambda _: {},
        identity=lambda: {"workspace_id": None, "actor": "me"},
    )
    published = {"api_url": URL, "redis_url": "embedded://"}
    monkeypatch.setattr(exec_server.SupervisorLink, "connect", lambda _: link)
    monkeypatch.setattr(exec_server, "read_published_settings", lambda _: published)
    connection = SimpleNamespace(url=URL, url_is_given=True, has_server=True, data_dir=tmp_path, client=client)

    def run(*, resume=False, session=None, options=None, **spec):
        server = choose_server(connection, ExitStack(), continues=resume)
        opened, _ = open_session(
            server, ExecOptions(resume=resume, session=session, session_spec=spec, **options or {})
        )
        server.serve(opened)
        return opened

    def has_keys():
        return link.serve.called and ExecRecords(tmp_path).has("ses_1")

    return SimpleNamespace(run=run, client=client, published=published, has_keys=has_keys)


@pytest.mark.parametrize(
    ("spec", "pool", "has_keys"),
    [
        ({}, "default", True),
        ({"worktree": {"repo": "/allowed/project"}}, "default", True),
        ({"worktree": {"repo": "/other"}}, "private", True),
        ({"pool": "gpu"}, "gpu", False),
        ({"pool": "private-gpu"}, "private-gpu", False),
        ({"agent": "shell"}, "default", False),
    ],
)
def test_session_stays_in_the_default_pool_if_its_workers_can_run_it(up, spec, pool, has_keys):
    session = up.run(**{"agent": "claude-code-acp", **spec})
    assert ("private" if is_exec_pool(session["pool"]) else session["pool"], up.has_keys()) == (pool, has_keys)


def test_worktree_of_a_subdirectory_is_of_its_checkout(up, tmp_path, monkeypatch):
    for name in (".git/objects", "src"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "src")
    session = up.run(agent="shell", worktree={"repo": str(tmp_path / "src"), "ref": "main"})
    assert session["worktree"] == {"repo": str(tmp_path), "ref": "main"}


@pytest.mark.parametrize("host", [socket.gethostname(), "elsewhere"], ids=["local", "remote"])
def test_session_expects_no_keys_if_another_machine_may_run_it(up, host):
    up.published["redis_url"] = None
    up.client.workers.return_value = [{"pool": "default", "host": host}, {"pool": "gpu", "host": "elsewhere"}]
    session = up.run(agent="claude-code-acp")
    assert bool(session["env"]) == up.has_keys() == (host != "elsewhere")


def leave_session(up, **fields):
    """Make a session the directory's last one."""
    up.client.runs.return_value = [{"session_id": "ses_1", "parent_run_id": None, "created_at": "2026"}]
    up.client.session.return_value = SESSION | {"agent": "claude-code-acp", "cwd": os.getcwd(), **fields}


@pytest.mark.parametrize(
    ("spec", "defaults", "level"),
    [
        ({}, {}, "ask"),
        ({"env": {"OAH_AGENT_ARGS": "--verbose"}}, {}, "ask"),
        ({"permissions": "edit"}, {}, "edit"),
        ({}, {"permissions": "edit"}, None),
        ({"env": {"OAH_AGENT_ARGS": "--permission-mode plan"}}, {}, None),
        ({"agent": "claude-code"}, {}, None),
    ],
)
def test_chosen_screen_driver_asks_as_acp_does_unless_permissions_are_set(up, capsys, spec, defaults, level):
    up.client.workers.return_value = []
    up.client.agents.return_value = [{"name": "claude-code", "workers": 1}]
    up.client.workspace = lambda _: {"defaults": defaults}
    session = up.run(**spec)
    assert (session["agent"], session.get("permissions")) == ("claude-code", level)
    assert ("without the ACP adapter claude-agent-acp" in capsys.readouterr().err) == ("agent" not in spec)


@pytest.mark.parametrize(("passes", "agent"), [(True, "claude-code-acp"), (False, "claude-code")])
def test_choice_waits_for_the_check_of_a_better_profile(up, passes, agent):
    screen = {"name": "claude-code", "workers": 1}
    result = {} if passes else {"claude-code-acp": "wrong reply"}
    up.client.workers.side_effect = [
        [{"pool": "default", "withdrawn": each}] for each in ({"claude-code-acp": PENDING}, result)
    ]
    up.client.agents.side_effect = [[screen], [screen, {"name": "claude-code-acp", "workers": int(passes)}]]
    assert up.run()["agent"] == agent


DIRECT, ACP = "claude-code-direct", "claude-code-acp"


@pytest.mark.parametrize(
    ("pools", "spec", "recommended", "agent"),
    [
        ({"default": [DIRECT, ACP]}, {}, DIRECT, DIRECT),
        ({"default": [DIRECT, ACP]}, {}, ACP, ACP),
        ({"default": [DIRECT, ACP]}, {"env": {"OAH_AGENT_ARGS": "--verbose"}}, DIRECT, ACP),
        ({"default": [DIRECT, "claude-code"]}, {"env": {"OAH_AGENT_ARGS": "--verbose"}}, DIRECT, "claude-code"),
        ({"default": [ACP], "gpu": [DIRECT]}, {}, DIRECT, ACP),
        ({"default": [ACP], "gpu": [DIRECT]}, {"pool": "gpu"}, DIRECT, DIRECT),
        ({"gpu": [DIRECT, ACP]}, {}, DIRECT, ACP),
    ],
)
def test_direct_profile_is_chosen_if_the_pool_serves_it_and_nothing_is_lost(up, pools, spec, recommended, agent):
    def list_agents(pool=None):
        names = {name for each, served in pools.items() if pool in (None, each) for name in served}
        return [{"name": name, "workers": 1, "recommended": name == recommended} for name in names]

    up.client.workers.return_value = []
    up.client.agents = list_agents
    assert up.run(**spec)["agent"] == agent


def test_direct_profile_that_a_worker_has_withdrawn_is_named(up, capsys):
    up.client.workers.return_value = [{"pool": "default", "withdrawn": {DIRECT: "version 1.0 is older than 2.1"}}]
    up.client.agents.return_value = [{"name": ACP, "workers": 1}]
    assert up.run()["agent"] == ACP
    assert f"not using {DIRECT}: version 1.0 is older" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("spec", "options", "answers", "owner"),
    [
        ({}, {"is_typed": True}, [], "me"),
        ({"permissions": "own"}, {}, [{"action": "allow"}], "me"),
        ({}, {}, [], ""),
        ({"permissions": "ask"}, {"is_typed": True}, [], ""),
        ({"agent": ACP}, {"is_typed": True}, [], ""),
        ({"pool": "gpu"}, {"is_typed": True}, [], ""),
        ({}, {"is_typed": True, "environment": "clean"}, [], ""),
        ({}, {"is_typed": True}, [{"action": "deny"}], ""),
    ],
)
def test_own_permissions_are_a_persons_default_and_are_refused_where_they_cannot_apply(
    up, tmp_path, spec, options, answers, owner
):
    up.client.workspace = lambda _: {"answers": answers}
    spec = {"agent": DIRECT, "workspace_id": "default", **spec}
    session = up.run(options=options, **spec)
    assert ExecRecords(tmp_path).get_environment("ses_1").owner == owner
    assert session.get("permissions") == ("ask" if owner else spec.get("permissions"))
    if not owner and options and "permissions" not in spec:
        with pytest.raises(InvalidRequest, match="own is not available"):
            up.run(options=options, **spec, permissions="own")


@pytest.mark.parametrize("agent", ["shell", DIRECT])
def test_each_command_records_its_umask(up, tmp_path, agent):
    os.umask(0o077)
    leave_session(up, **up.run(agent=agent))
    assert ExecRecords(tmp_path).find_umask("ses_1") == 0o077
    os.umask(0)
    up.run(resume=True)
    assert ExecRecords(tmp_path).find_umask("ses_1") == 0


def test_own_permissions_last_until_another_level_is_chosen(up, tmp_path):
    up.client.workspace = lambda _: {"answers": []}
    leave_session(up, **up.run(agent=DIRECT, workspace_id="default", permissions="own"))
    session = up.client.update_session.return_value = up.client.session.return_value
    for spec, owner in (({}, "me"), ({"permissions": "ask"}, ""), ({}, ""), ({"permissions": "own"}, "me")):
        up.run(resume=True, **spec)
        assert ExecRecords(tmp_path).get_environment("ses_1").owner == owner
    chosen, ended = {"own_permissions": True}, {"permissions": "ask"}
    assert [call.kwargs for call in up.client.update_session.call_args_list] == [chosen, ended, chosen]
    session["own_permissions"] = False
    assert not up.run(resume=True)["own_permissions"], "the console has changed the level"
    assert ExecRecords(tmp_path).get_environment("ses_1").owner == ""


@pytest.mark.parametrize("level", ["ask", "edit"])
def test_own_permissions_of_an_earlier_release_carry_over(up, tmp_path, level):
    up.client.workspace = lambda _: {"answers": []}
    leave_session(up, **up.run(agent=DIRECT, workspace_id="default", permissions=level))
    (tmp_path / "exec-sessions/ses_1").write_text('{"mode": "automatic", "passed": [], "owner": "me"}')
    assert up.run(resume=True)["own_permissions"] == (level == "ask")


@pytest.mark.parametrize(("other", "continued"), [("second", "ses_1"), (None, "ses_2")], ids=["terminal", "console"])
def test_continue_skips_a_newer_conversation_only_if_another_terminal_has_it(up, monkeypatch, other, continued):
    runs = [{"session_id": f"ses_{n}", "parent_run_id": None, "created_at": str(n)} for n in (2, 1)]
    up.client.runs = lambda session=None, **_: [each for each in runs if session in (None, each["session_id"])]
    up.client.session = lambda session_id: SESSION | {"id": session_id, "agent": "shell", "cwd": os.getcwd()}
    for terminal, options in (
        ("first", {"session": "ses_1"}),
        (other, {"session": "ses_2"}),
        ("first", {"resume": True}),
    ):
        monkeypatch.setattr(continuation, "_identify_terminal", Mock(return_value=terminal))
        session = up.run(**options)
    assert session["id"] == continued


def test_unrecorded_session_in_a_private_pool_gets_keys_only_if_the_user_names_it(up):
    leave_session(up, pool="private-0123456789ab")
    with pytest.raises(Conflict, match="not known to come from"):
        up.run(resume=True)
    assert not up.has_keys()
    up.run(session="ses_1")
    assert up.has_keys() and up.run(resume=True)["id"] == "ses_1"


@pytest.mark.parametrize("pool", ["gpu", "private-gpu", "private-0123456789abc"])
def test_session_in_a_shared_pool_continues_without_keys_whatever_its_name(up, pool):
    leave_session(up, pool=pool)
    assert (up.run(resume=True)["id"], up.run(session="ses_1")["id"], up.has_keys()) == ("ses_1", "ses_1", False)


def test_discarded_session_is_skipped_until_it_has_run_again(up):
    discarded = {"state": "closed", "metadata": {DISCARDED: "run_1"}}
    leave_session(up, last_run={"id": "run_1"}, **discarded)
    with pytest.raises(NotFound, match="no conversation"):
        up.run(resume=True)
    leave_session(up, last_run={"id": "run_2"}, **discarded)
    up.client.reopen_session.return_value = up.client.session.return_value | {"state": "open"}
    assert up.run(resume=True)["id"] == "ses_1"


def test_failure_to_reopen_or_to_change_options_leaves_the_session_as_it_was(up):
    leave_session(up, state="closed")
    up.client.reopen_session.side_effect = [Conflict("expired"), SESSION]
    up.client.update_session.side_effect = InvalidRequest("unsupported")
    with pytest.raises(Conflict):
        up.run(session="ses_1", permissions="all")
    up.client.update_session.assert_not_called()
    with pytest.raises(InvalidRequest):
        up.run(session="ses_1", permissions="all")
    up.client.close_session.assert_called_once_with("ses_1")


def test_lost_files_are_reported_even_if_quiet(capsys):
    lost = {"code": "files_lost", "message": "no snapshot has the home"}
    run = {"output": "", "file_warnings": [lost], "check": None, "publication": None}
    execute._print_result(run, "", ExecOptions(quiet=True))
    assert "warning: no snapshot has the home" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "stays_open", "typed", "selector"),
    [
        ({}, True, True, "-c"),
        ({}, False, True, "-c"),
        ({"keep": True}, True, True, "--session ses_1"),
        ({"session": "ses_1"}, True, True, "--session ses_1"),
        ({}, True, False, "--session ses_1"),
        ({}, False, False, None),
    ],
)
def test_person_is_offered_continue_also_for_an_open_session(options, stays_open, typed, selector):
    options = ExecOptions(**options)
    assert execute._choose_selector("ses_1", options, stays_open=stays_open, typed=typed) == selector


@pytest.mark.parametrize(("is_lead", "label"), [(False, ""), (True, "the lead alone: ")])
def test_usage_of_a_lead_is_labelled_as_its_own(capsys, is_lead, label):
    usage = {"input_tokens": 30, "output_tokens": None, "cached_tokens": None, "cost_usd": None}
    run = {"output": "", "file_warnings": [], "patch": None, "diff": None, "usage": usage}
    execute._print_result(run, "", ExecOptions(), is_lead=is_lead)
    assert capsys.readouterr().err == f"{label}tokens: 30 input\n"
