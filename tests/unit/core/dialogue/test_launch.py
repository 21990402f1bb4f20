"""Test a program's portable options, its structured output, and the questions that are completed from its log."""

import json
import subprocess
import tomllib
from types import SimpleNamespace

import pytest

from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.logs.tool_hook import ToolHook
from oah.adapters.agents.profiles import load_profiles
from oah.adapters.agents.tool_guard import describe_call
from oah.core.dialogue.config.options import OptionsTable
from oah.core.dialogue.config.profile import list_recommended
from oah.core.dialogue.launch import plan_launch
from oah.core.dialogue.screens.classify import Dialog
from oah.core.dialogue.tool_calls import ToolCall
from oah.core.dialogue.tool_question import complete_question
from oah.core.model.runs.question import Choice, DialogKind, question_from_dict
from oah.core.parsing.structured_output import extract_json
from oah.core.policy.runs import auto_answer
from oah.core.policy.sessions.agent_choice import choose_agent, list_best
from oah.core.policy.sessions.agent_options import child_permissions, require_support
from oah.core.specs.run import RunSpec
from oah.core.specs.session import SessionSpec
from oah.errors import AgentError, Forbidden, InvalidRequest
from tests.support import eventually

PROFILES = load_profiles()
NOTES = "first note\nsecond note\nthird note"


def test_unsupported_level_is_refused():
    with pytest.raises(InvalidRequest, match="does not support permissions=ask"):
        require_support("codex-headless", {"permissions": "ask"}, PROFILES["codex-headless"].supported_options)


def test_child_cannot_exceed_its_parents_permissions():
    assert [child_permissions(None, parent) for parent in ({}, {"permissions": "edit"})] == [None, "edit"]
    with pytest.raises(Forbidden):
        child_permissions("all", {"permissions": "edit"})


def test_mcp_secrets_stay_off_the_command_line():
    servers = {
        "a": {"command": "x", "env": {"K": "${T}"}},
        "b": {"url": "http://b.test", "headers": {"H": "Bearer ${T}"}},
    }
    launch = plan_launch(PROFILES["codex"].options, {"mcp_servers": servers}, {"T": "hunter2"}, mcp_file="")
    assert "hunter2" not in launch.argv[1]
    assert launch.env[tomllib.loads(launch.argv[1])["mcp_servers"]["b"]["env_http_headers"]["H"]] == "Bearer hunter2"
    with pytest.raises(AgentError, match="env lacks"):
        plan_launch(PROFILES["codex"].options, {"mcp_servers": servers}, {}, mcp_file="")


def test_mcp_variables_are_expanded_in_the_command():
    servers = {"db": {"command": "${BIN:-dbhub}", "args": ["--dsn=${DSN}", "$1"]}}
    launch = plan_launch(PROFILES["claude-code-acp"].options, {"mcp_servers": servers}, {"DSN": "a.db"}, mcp_file="")
    assert launch.mcp_servers == {"db": {"command": "dbhub", "args": ["--dsn=a.db", "$1"], "env": {}}}


@pytest.mark.parametrize(
    ("server", "refusing"),
    [
        ({"type": "http", "url": "${BASE}/mcp"}, ["codex"]),
        ({"type": "sse", "url": "https://b.test/mcp"}, ["codex", "codex-acp"]),
    ],
)
def test_mcp_server_may_use_sse_or_a_variable_in_its_url(server, refusing):
    options, env = SessionSpec.parse({"mcp_servers": {"b": server}}).options, {"BASE": "https://b.test"}
    for agent in ("claude-code", "claude-code-acp", "codex", "codex-acp"):
        if agent in refusing:
            with pytest.raises(AgentError, match=r"mcp_servers\.b"):
                plan_launch(PROFILES[agent].options, options, env, mcp_file="")
        else:
            launch = plan_launch(PROFILES[agent].options, options, env, mcp_file="")
            assert launch.mcp_servers == {"b": {"type": server["type"], "url": "https://b.test/mcp", "headers": {}}}


@pytest.mark.parametrize(
    "reply",
    [
        '{"a":"```"}',
        'Here:\n{"a": "```"}',
        'Here:\n```json\n{"a": "```"}\n```\nDone.',
    ],
)
def test_json_is_found_in_a_reply(reply):
    assert extract_json(reply) == '{"a": "```"}'


@pytest.mark.parametrize(
    "reply",
    ["", "Sorry.", '{"a": NaN}', "[" * 50_000, 'Cut: {"b": {"a": 1}, ', '{"a": 1} or {"a": 2}'],
    ids=range(6),
)
def test_invalid_reply_is_an_error(reply):
    with pytest.raises(ValueError, match="JSON"):
        extract_json(reply)


@pytest.mark.parametrize(
    "reply",
    [
        'I failed; the format would be {"ok": true}',
        'I failed. The format would be: {"ok": true}',
        '{"ok": true}\nis what I would have said, but the build is broken.',
        "I could not run the check, because load() returns {} here.",
    ],
)
def test_json_within_a_sentence_is_not_a_result(reply):
    with pytest.raises(ValueError, match="not JSON"):
        extract_json(reply)


@pytest.mark.parametrize(
    "fields",
    [
        {"output_schema": {"type": "obejct"}},
        {"attachments": [{"name": "../a"}]},
        {"attachments": [{"name": "a", "data": "not base64!"}]},
    ],
)
def test_invalid_run_option_is_named(fields):
    with pytest.raises(InvalidRequest, match=next(iter(fields))):
        RunSpec.parse({"input": "go", **fields})


@pytest.mark.parametrize(
    ("commands", "approved"),
    [([f"rm a\n{NOTES}", "ls"], True), (["ls"], False), ([], False), ([f"rm a\n{NOTES}", f"ls\n{NOTES}"], False)],
)
def test_shortened_dialog_is_approved_only_with_its_own_call(commands, approved):
    choices = (Choice("1", "Yes, proceed (y)"), Choice("2", "Yes, and always (p)"))
    dialog = Dialog("permission", DialogKind.PERMISSION, f"{NOTES}\nProceed?", choices, whole=False)
    question = complete_question(dialog, [ToolCall("", "Bash", {"command": each}) for each in commands])
    decision = auto_answer.decide(
        question_from_dict(question.to_dict()), auto_answer.AnswerRules(auto_answer.PERMISSION_RULES["all"])
    )
    assert (isinstance(decision, auto_answer.Approve), "rm a" in question.text) == (approved, approved)


def test_deny_rules_see_paths_but_not_file_contents():
    assert describe_call("Write", {"file_path": "a.md", "content": "rm x"}) == "a.md"
    assert describe_call("apply_patch", {"command": "*** Begin Patch\n*** Add File: a.md\n+rm x"}).split() == ["a.md"]


@pytest.mark.parametrize(
    ("name", "arguments", "status"),
    [
        ("Bash", {"command": "git push \\\n  --force origin"}, 2),
        ("Bash", {"command": "git push\necho --force"}, 0),
        ("mcp__db__query", {"sql": "BEGIN;\nDROP TABLE users"}, 2),
        ("mcp__db__query", {"batch": [{"sql": "DROP TABLE users"}]}, 2),
        ("mcp__db__query", {"sql": "SELECT 'DROP TABLE'", "limit": 1}, 0),
    ],
)
def test_hook_matches_continued_commands_and_lines_of_mcp_arguments(tmp_path, name, arguments, status):
    rules = [auto_answer.CallRule(auto_answer.Action.DENY, "no", each) for each in ("git push.*--force", r"^DROP\b")]
    spec = SimpleNamespace(call_rules=rules, start_directory="/", delays_calls=False, uid=None, gid=None)
    for file, text in ToolHook(spec, tmp_path, OptionsTable()).build_files().items():
        (tmp_path / file).write_text(text)
    call = json.dumps({"tool_name": name, "tool_input": arguments})
    env = {"OAH_SCRATCH": str(tmp_path), "PATH": "/usr/bin:/bin"}
    done = subprocess.run(["sh", tmp_path / "guard"], input=call, env=env, text=True, capture_output=True)
    assert (done.returncode, "denies the call" in done.stderr) == (status, bool(status))


@pytest.mark.parametrize(("answer", "status"), [("yes", 0), ("no", 2), (None, 2)])
def test_held_call_runs_only_after_an_explicit_approval(tmp_path, answer, status):
    rules = [auto_answer.CallRule(auto_answer.Action.ASK, "risky", "deploy")]
    spec = SimpleNamespace(call_rules=rules, start_directory="/", delays_calls=False, uid=None, gid=None)
    hook = ToolHook(spec, tmp_path, OptionsTable())
    for file, text in hook.build_files().items():
        (tmp_path / file).write_text(text)
    env = {"OAH_SCRATCH": str(tmp_path), "PATH": "/usr/bin:/bin"}
    with subprocess.Popen(["sh", tmp_path / "guard"], stdin=subprocess.PIPE, env=env, text=True) as process:
        json.dump({"tool_name": "Bash", "tool_input": {"command": "make deploy"}}, process.stdin)
        process.stdin.close()
        held = eventually(hook.take_pending)
        if answer is None:  # A verdict without its text, as on a full disk.
            (tmp_path / held.record["verdict"]).touch()
        else:
            hook.answer(held, answer)
    assert process.returncode == status


def test_completed_path_is_another_prompt():
    rules = compile_signal_rules(PROFILES["claude-code"])
    assert rules.is_same_prompt("Clean @build/", '<pasted_content id="1">\nClean @build/\n</pasted_content>')
    assert not rules.is_same_prompt("Clean @build/", "Clean build/keep.py")


def test_agent_choice_prefers_acp_and_an_exported_key():
    programs = list_recommended(PROFILES)
    installed = ["shell", "codex", "codex-acp", "claude-code"]
    assert choose_agent(programs, installed[:3]) == "codex-acp"
    assert choose_agent(programs, installed, ["claude-code"]) == "claude-code"
    with pytest.raises(InvalidRequest) as error:
        choose_agent(programs, installed)
    assert error.value.hint.endswith("claude-code, codex-acp")


def test_each_program_has_one_best_profile():
    best = list_best(list_recommended(PROFILES), ["codex-direct", "codex-acp"])
    assert {name for name in best if name.startswith(("codex", "claude"))} == {"codex-direct", "claude-code-acp"}
