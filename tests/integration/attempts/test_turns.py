"""Test the text, variables, network and limits that an agent gets for each turn."""

import threading
from datetime import UTC, datetime, timedelta

import pytest

from oah.core.dialogue.terminal.live_output import LIMIT_NOTICE
from oah.core.model.providers.usage import Usage
from oah.core.model.runs.step import StepKind, StepReport
from oah.core.model.sessions.user_configuration import OwnPermissions, UserConfiguration
from oah.core.model.sessions.user_environment import UserEnvironment
from oah.core.policy.providers.caller import Caller
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.errors import AgentError, InvalidRequest
from oah.ports.agent import RESUME_REFUSED, ResumeInfo
from oah.runtime.exec_records import ExecRecords
from tests.support import eventually
from tests.support.agents.scripted_agent import ASK, QUESTION, failure, hold, reply
from tests.support.mocks.provider import scripted_provider

pytestmark = pytest.mark.expensive

FORGOTTEN = "does not remember earlier prompts"


@pytest.mark.journey
def test_turn_gets_the_runs_input_files_variables_and_limits(site):
    site.client.set_secret("DB", "first-password")
    site.open_session(env={"PLAIN": "1", "DB": {"secret": "DB"}}, model="opus", allowed_hosts=["a.test"])
    site.client.upload_file(site.session, "notes", b"text")
    site.agent.will(reply("It is first-password", usage=Usage(input_tokens=3), warnings=("cut",), exit_code=0))
    result = site.run(
        "/compact", command=True, timeout=60, idle_timeout=9, deadline=datetime.now(UTC) + timedelta(hours=1)
    )
    [turn] = site.agent.turns
    request = turn.request
    assert (turn.text, turn.files, turn.hosts) == ("/compact", {"notes"}, {"a.test", "api.anthropic.com"})
    assert turn.env.items() >= {"PLAIN": "1", "DB": "first-password", "OAH_RUN_ID": result["id"]}.items()
    assert (request.command, request.continues, request.follows_up, request.goes_on) == (True, False, False, False)
    assert (request.timeout.seconds, request.idle.seconds, turn.spec.options["model"]) == (60, 9, "opus")
    assert timedelta(0) < request.deadline_in <= timedelta(hours=1)
    assert (result["usage"]["input_tokens"], result["warnings"], result["exit_code"]) == (3, ["cut"], 0)
    for text in (result["output"], site.live_output(result["id"]), turn.spec.mask.text("It is first-password")):
        assert text.startswith("It is") and "password" not in text


def test_warm_agent_is_replaced_only_when_its_settings_change(site):
    site.client.set_secret("DB", "first-password")
    site.open_session(env={"DB": {"secret": "DB"}})
    site.agent.will("echo > made")
    site.run()
    assert (site.run()["id"], 1) == site.agent.programs[0].bound_to
    changes = [
        # The API would also ask the worker to close the agent.
        lambda: site.store.sessions.update_session(site.session, None, {"options": {"model": "opus"}}),
        lambda: site.client.set_secret("DB", "second-password"),
        lambda: site.client.update_workspace("default", allowed_hosts=["a.test"]),
    ]
    for count, change in enumerate(changes, 2):
        change()
        assert [site.client.attempts(site.run()["id"])[0]["agent"] for _ in range(2)] == ["resumed", "warm"]
        assert [each.warm for each in site.agent.programs] == [False] * (count - 1) + [True]
    site.agent.will(reply("first-password"))
    assert "password" not in site.run()["output"]
    last = site.agent.turns[-1]
    assert (last.files, last.env["DB"], "a.test" in last.hosts) == ({"made"}, "second-password", True)
    site.client.delete_secret("DB")
    assert (site.run()["code"], last.program.warm) == ("secret_missing", False)


def test_changed_option_costs_only_one_start_of_the_agent(site):
    site.run()
    site.client.update_session(site.session, model="opus")
    site.worker.await_empty()
    assert [site.client.attempts(site.run()["id"])[0]["agent"] for _ in range(2)] == ["resumed", "warm"]


def test_shell_gets_a_rotated_secret_without_a_restart(site):
    site.open_session("shell", env={"DB": {"secret": "DB"}})
    for value in ("first-password", "second-password", "second-password"):
        site.client.set_secret("DB", value)
        site.run()
        assert (site.agent.turns[-1].env["DB"], len(site.agent.programs)) == (value, 1)


def test_warm_agent_that_cannot_take_the_run_is_closed(site):
    def fail(**_):
        raise OSError("no space left on device")

    site.run()
    site.agent.programs[0].bind = fail
    assert (site.run()["code"], site.agent.programs[0].warm) == ("agent_error", False)


def test_forgotten_conversation_warns_only_the_run_that_started_the_agent(site):
    def refuse(turn):
        turn.program.resume_info = ResumeInfo(reason="refused", resumable=True)

    site.agent.will(reply(tree_empty=True), reply(tree_empty=True), refuse)
    site.agent.openings += [None, AgentError("no", code=RESUME_REFUSED)]
    warnings = [[FORGOTTEN in each for each in site.run()["warnings"]] for _ in range(4)]
    assert warnings == [[], [True], [True], []]
    assert [each.spec.fresh_because for each in site.agent.programs] == [None, "refused", None]


def test_second_attempt_of_the_first_run_has_no_earlier_prompts_to_forget(site):
    site.agent.will(failure("host_lost"))
    site.agent.openings += [None, ResumeInfo(reason="no_record", resumable=True)]
    assert (site.run()["warnings"], site.agent.turns[-1].request.attempt) == ([], 2)


def test_answer_resumes_the_turn_and_the_wait_costs_no_time(site):
    site.agent.will(
        [lambda _: site.worker.skip(100), ASK], InvalidRequest("the dialog changed"), reply('```json\n{"a": 1}\n```')
    )
    run = site.await_question(site.submit(timeout=500, output_schema={"type": "object"}))
    site.worker.skip(300)
    site.answer(run, "2")
    eventually(lambda: len(site.agent.turns) == 2)
    site.answer(run, "1")
    assert site.result(run)["structured_output"] == {"a": 1}
    assert [turn.answer for turn in site.agent.turns] == [None, "2", "1"]
    assert 200 < site.agent.turns[-1].request.timeout.seconds <= 400


def test_wait_for_an_answer_does_not_count_towards_the_step_timeout(site):
    def begin_call_long_ago(turn):
        slot, real = threading.current_thread(), site.worker.clock.boottime
        site.worker.clock.boottime = lambda: real() - 600 * (threading.current_thread() is slot)
        turn.control.on_step(StepReport("1", StepKind.TOOL, "Bash"))
        del site.worker.clock.boottime

    site.start_worker()
    site.agent.will([begin_call_long_ago, ASK], lambda turn: reply(str(turn.control.overdue())))
    run = site.submit(step_timeout=500)
    site.answer(run, "1")
    assert site.result(run)["output"] == "None"


@pytest.mark.parametrize("exits", [False, True])
def test_messages_come_first_and_get_none_of_the_runs_options(site, exits):
    site.open_session(wake="lazy")
    for text in ("first", "second\nline"):
        site.client.send_to_session(site.session, text)
    site.agent.will(*[reply(text, tree_empty=exits, usage=Usage(input_tokens=1)) for text in ("a", "b", "{}")])
    result = site.run(output_schema={"type": "object"})
    *messages, own = [turn.request for turn in site.agent.turns]
    assert ("first" in messages[0].input, "second" in messages[1].input, own.input) == (True, True, "Work.")
    assert [(each.options, each.turn, each.goes_on) for each in messages] == [({}, "", True)] * 2
    assert [each.one_line for each in messages] == [True, False]
    assert (result["output"], result["usage"]["input_tokens"], "output_schema" in own.options) == ("{}", 3, True)
    assert [each.resume_info.kind for each in site.agent.programs] == ["fresh"] + ["resumed"] * 2 * exits


@pytest.mark.journey
def test_wake_replies_with_the_answers_to_its_messages(site):
    site.open_session(wake="lazy")
    for text in ("first", "second"):
        site.client.send_to_session(site.session, text)
    site.client.wake_session(site.session)
    site.agent.will(reply("one"), ASK, reply("two"))
    site.start_worker()
    [run] = site.client.runs()
    site.answer(run["id"], "1")
    assert (site.result(run["id"])["output"], len(site.agent.turns)) == ("one\n\ntwo", 3)


def test_agent_that_ignores_a_reached_limit_is_interrupted(site):
    def overspend(turn):
        assert [turn.call_model(), turn.call_model()] == [200, 429]
        assert not turn.control.cancel_requested()
        site.worker.skip(10)
        assert turn.control.cancel_requested()

    with scripted_provider() as provider:
        site.open_session(env={"ANTHROPIC_API_KEY": "dummy-key", "ANTHROPIC_BASE_URL": provider.url})
        site.agent.will([overspend, hold])
        result = site.run(max_tokens=15)
    assert (result["code"], result["usage"]["input_tokens"]) == ("usage_limit", 10)
    assert provider.requests[0].headers["x-api-key"] == "dummy-key" != site.agent.turns[0].env["ANTHROPIC_API_KEY"]


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"home_links": {".codex/config.toml": "/users/config.toml"}}, "limit_unenforceable"),
        ({"home_links": {".codex/auth.json": ""}, "login": {"home_links": {".codex/auth.json": "/users/auth"}}}, None),
    ],
)
def test_callers_settings_reach_the_agent_and_keep_its_conversation_off_the_proxy(site, fields, code):
    site.open_session("codex-acp", env={"OPENAI_API_KEY": "dummy-key", "OPENAI_BASE_URL": "http://127.0.0.1:9"})
    caller = Caller(session_id=site.session, env={"LANG": "C"}, **fields)
    worker = site.start_worker(find_caller_keys=lambda _: CallerKeys(caller=caller))
    ExecRecords(worker.disk).add(site.session, "default")
    site.agent.will(reply(usage=Usage(input_tokens=1)))
    site.run()
    [turn] = site.agent.turns
    assert (turn.env["LANG"], turn.spec.home_links) == ("C", fields["home_links"]), "with a key, it gets no login"
    assert site.run(max_tokens=100)["code"] == code


@pytest.mark.parametrize("case", ["own", "fork", "hosts", "bound", "explicit"])
def test_only_the_commands_own_unrestricted_session_runs_as_its_user(site, case):
    site.client.set_secret("KEY", "dummy-key", origin="http://127.0.0.1:9")
    fields = {"bound": {"env": {"KEY": {"secret": "KEY"}}}, "hosts": {"allowed_hosts": []}}
    site.open_session(**fields.get("hosts" if case == "explicit" else case, {}))
    user = UserEnvironment(is_explicit=case == "explicit", variables={"TOKEN": "passed-value"}, credentials=["TOKEN"])
    caller_keys = CallerKeys(caller=Caller(session_id=site.session), user=user)
    ExecRecords(site.start_worker(find_caller_keys=lambda _: caller_keys).disk).add(site.session, "default")
    if case == "fork":
        site.session = site.client.fork_session(site.session)["id"]
    site.agent.will(reply("passed-value"))
    is_masked = site.run()["output"] != "passed-value"
    assert (site.agent.turns[0].spec.user, is_masked) == (
        (user, True) if case in ("own", "explicit") else (None, False)
    )


@pytest.mark.parametrize("case", ["own", "other actor", "edit", "ask", "deny rule", "message", "fork"])
def test_own_permissions_apply_only_to_the_users_prompts_without_deny_rules(site, case):
    site.open_session()
    assert site.client.update_session(site.session, own_permissions=True)["permissions"] == "ask"
    own = OwnPermissions(actor="schedule:nightly" if case == "other actor" else site.client.identity()["actor"])
    caller = Caller(session_id=site.session)
    caller_keys = CallerKeys(caller=caller, user=UserEnvironment(), configuration=UserConfiguration(own=own))
    ExecRecords(site.start_worker(find_caller_keys=lambda _: caller_keys).disk).add(site.session, "default")
    if case == "fork":
        site.session = site.client.fork_session(site.session)["id"]
    elif case in ("edit", "ask"):
        site.client.update_session(site.session, permissions=case)
    elif case == "deny rule":
        site.client.update_workspace("default", answers=[{"action": "deny", "matches": "rm"}])
    elif case == "message":
        site.client.send_message(site.session, "hello")
    run = site.run()
    expected = None if case == "fork" else UserConfiguration(own=own if case == "own" else None)
    assert site.agent.turns[0].spec.configuration == expected
    assert site.client.session(site.session)["own_permissions"] == (case not in ("edit", "ask", "fork"))
    assert ("did not apply" in str(run["warnings"])) == (case in ("deny rule", "message"))


@pytest.mark.parametrize(("key", "shown"), [("placeholder", True), ("dummy-Zq81mVx07LbT", False)])
def test_callers_key_is_masked_unless_it_is_a_plain_word(site, key, shown):
    site.open_session(env={"ANTHROPIC_API_KEY": {"secret": "mine"}})
    caller_keys = CallerKeys(caller=Caller(session_id=site.session), keys={"mine": key})
    ExecRecords(site.start_worker(find_caller_keys=lambda _: caller_keys).disk).add(site.session, "default")
    site.agent.will(reply(key))
    assert (site.run()["output"] == key) == shown


def test_warm_agent_with_an_outdated_sandbox_is_restarted_with_the_reason(site):
    site.open_session()
    site.run()
    assert (site.run()["warnings"], len(site.agent.programs)) == ([], 1)
    site.agent.programs[0].file_change = "/shop/job.sh was replaced"
    assert site.run()["warnings"] == ["/shop/job.sh was replaced, so the agent was restarted in a new sandbox"]
    assert [program.warm for program in site.agent.programs] == [False, True]


def test_agent_gets_its_callers_path(site):
    site.open_session()
    keys_by_session = {site.session: CallerKeys(caller=Caller(session_id=site.session), path="/first")}
    ExecRecords(site.start_worker(find_caller_keys=keys_by_session.get).disk).add(site.session, "default")
    site.run()
    keys_by_session[site.session] = CallerKeys(caller=Caller(session_id=site.session), path="/second")
    site.run()
    site.open_session()
    site.run()
    assert [turn.spec.path for turn in site.agent.turns] == ["/first", "/second", ""]


@pytest.mark.parametrize(
    ("record", "expected"),
    [
        (lambda records, session: records.add(session, "default"), [0o077, 0o002]),
        (ExecRecords.grant_users_view, [0o077, 0o002]),
        (lambda records, session: records.add("ses_other", "default"), [0o022, 0o022]),
    ],
    ids=["with keys", "without keys", "not from exec"],
)
def test_agent_in_a_clean_environment_gets_its_callers_latest_umask(site, record, expected):
    site.open_session()
    caller_keys = CallerKeys(caller=Caller(session_id=site.session))
    records = ExecRecords(site.start_worker(find_caller_keys=lambda _: caller_keys).disk)
    record(records, site.session)
    for umask in (0o077, 0o002):
        records.set_umask(site.session, umask)
        site.run()
    assert [turn.spec.umask for turn in site.agent.turns] == expected


def test_repositorys_setup_gets_its_callers_path_and_is_cached_by_the_programs_there(site, tmp_path):
    keys_by_session = {}
    worker = site.start_worker(find_caller_keys=keys_by_session.get)
    for name in ("first", "first", "second"):
        (tmp_path / name).mkdir(exist_ok=True)
        if not (tool := tmp_path / name / "tool").exists():
            tool.touch()
        site.open_session(repository=site.repository(setup="true", setup_inputs=["app"]))
        keys_by_session[site.session] = CallerKeys(caller=Caller(session_id=site.session), path=str(tool.parent))
        ExecRecords(worker.disk).add(site.session, "default")
        assert site.run()["warnings"] == []
    assert [turn.spec.path for turn in site.commands.turns] == [str(tmp_path / "first"), str(tmp_path / "second")]


def test_rules_answer_a_question_within_the_turn(site):
    answers = []
    for permissions in ("ask", "all"):
        site.open_session(permissions=permissions)
        site.agent.will(lambda turn: answers.append(turn.control.answer(QUESTION)))
        run = site.run()["id"]
    assert answers == [None, "1"]
    assert [event.data["how"] for event in site.client.stream(run) if event.data.get("by") == "policy"] == ["allowed"]


def test_live_output_ends_with_a_notice_at_its_limit(site):
    site.start_worker(rules={"output_bytes": 4})
    site.agent.will(lambda turn: [turn.control.on_output(text) for text in ("ab", "cd", "e", "f")])
    assert site.live_output(site.run()["id"]) == f"abcd{LIMIT_NOTICE}"
