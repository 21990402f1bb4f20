"""A program's records are found where the session's variables put them, and other people's are left alone."""

from dataclasses import replace

import pytest

from oah.adapters.agents.drivers.resume import Conversation
from oah.adapters.agents.host.sandbox.mechanisms import KernelSandbox
from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.logs.files import FileTail, LogFiles
from oah.adapters.agents.logs.locations import add_locations
from oah.adapters.agents.profiles import read_builtin_profile
from oah.core.policy.isolation.sandbox import PathPolicy
from oah.ports.agent import AgentSpec

REF = "0199a3b2-1111-4222-8333-444455556666"


def build_spec(root, mechanism="user namespaces", **directories):
    names = dict.fromkeys(("agent_id", "session_id", "workspace_id", "profile", "run_id", "worker_id"), "x")
    env = {name: str(root / value) for name, value in directories.items()}
    spec = AgentSpec(**names, attempt=1, cwd=str(root), home=str(root / "home"), deadline_boottime=0, env=env)
    hidden = tuple(str(root / name) for name in ("home", "foreign", "outer/sessions"))
    policy = PathPolicy(hidden=hidden, writable=(str(root / "foreign/shared"),))
    return add_locations(spec, KernelSandbox(mechanism=mechanism, policy=policy))


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text('{"type": "user"}\n')
    return path


def find_logs(spec, root):
    return [each.path for each in LogFiles(spec, root, "TOOL=.config/tool").find([".config/tool/log"])]


def open_conversation(name, spec):
    profile = read_builtin_profile(name)
    return Conversation(spec, profile.tables, source=name, signals=compile_signal_rules(profile))


@pytest.mark.parametrize(
    ("variables", "log", "is_found"),
    [
        ({"HOME": "own"}, "own/.config/tool/log", True),
        ({"HOME": "own", "XDG_DATA_HOME": "xdg"}, "own/.config/tool/log", True),
        ({"HOME": "own", "XDG_CONFIG_HOME": "xdg"}, "xdg/tool/log", True),
        ({"XDG_CONFIG_HOME": "xdg", "TOOL": "tool"}, "tool/log", True),
        ({"HOME": "own"}, "home/.config/tool/log", True),
        ({"HOME": "foreign"}, "foreign/.config/tool/log", False),
        ({"TOOL": "foreign"}, "foreign/log", False),
        ({"TOOL": "foreign/shared"}, "foreign/shared/log", True),
        ({"TOOL": "foreign", "mechanism": None}, "foreign/log", True),
        ({"TOOL": "home/tool"}, "home/tool/log", True),
    ],
)
def test_log_follows_the_most_specific_variable(tmp_path, variables, log, is_found):
    path = write(tmp_path / log)
    assert find_logs(build_spec(tmp_path, **variables), tmp_path) == [path] * is_found


def test_directory_that_becomes_a_link_is_not_read(tmp_path):
    write(tmp_path / "foreign/.config/tool/log")
    spec = build_spec(tmp_path, HOME="own")
    (tmp_path / "own").symlink_to("foreign")
    assert find_logs(spec, tmp_path) == []


@pytest.mark.parametrize("ref", [REF, None])
def test_only_the_sessions_conversation_resumes_from_its_own_home(tmp_path, ref):
    write(tmp_path / f"own/.claude/projects/a/{REF}.jsonl")
    spec = replace(build_spec(tmp_path, HOME="own"), session_ref=ref)
    assert (REF in open_conversation("claude-code", spec).begin()) == (ref is not None)


def test_rollback_keeps_a_transcript_of_unknown_origin(tmp_path):
    (tmp_path / "home").mkdir()
    spec = replace(build_spec(tmp_path, HOME="own"), session_ref=REF, is_voided=lambda _: True)
    open_conversation("gemini", spec).save_checkpoint("earlier")
    other = write(tmp_path / "own/.gemini/tmp/a/chats/session-1.jsonl")
    conversation = open_conversation("gemini", spec)
    conversation.begin()
    assert (conversation.opening.reason, other.exists()) == ("rolled_back", True)


@pytest.mark.parametrize(("variable", "log"), [("HOME", ".config/tool/log"), ("TOOL", "log")])
def test_log_is_no_longer_followed_once_its_directory_leads_to_another_workspace(tmp_path, variable, log):
    write(tmp_path / "own" / log)
    logs = LogFiles(build_spec(tmp_path, **{variable: "own"}), tmp_path, "TOOL=.config/tool")
    [file] = logs.find([".config/tool/log"])
    assert FileTail(file, 0).read() == [{"type": "user"}]
    (tmp_path / "own").rename(tmp_path / "foreign")
    (tmp_path / "own").symlink_to("foreign")
    assert FileTail(file, 0).read() == []


@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize("is_linked", [False, True])
@pytest.mark.parametrize(
    ("directory", "is_changed"), [("own", True), ("foreign/shared", True), ("foreign", False), ("outer", False)]
)
def test_repair_and_rollback_change_no_hidden_transcript(tmp_path, directory, is_changed, is_linked, rolls_back):
    (tmp_path / "home").mkdir()
    (tmp_path / "link").symlink_to(directory)
    spec = build_spec(tmp_path, CODEX_HOME="link" if is_linked else directory)
    spec = replace(spec, session_ref=REF, is_voided=lambda _: rolls_back)
    open_conversation("codex", spec).save_checkpoint("earlier")
    transcript = write(tmp_path / directory / f"sessions/2027/rollout-1-{REF}.jsonl")
    text = transcript.read_text() + '{"unfinished'
    transcript.write_text(text)
    open_conversation("codex", spec).begin()
    assert ([each.read_text() for each in transcript.parent.iterdir()] != [text]) == is_changed


def test_link_in_the_home_reveals_no_conversation_of_another_workspace(tmp_path):
    write(tmp_path / f"foreign/projects/a/{REF}.jsonl")
    (tmp_path / "home").mkdir()
    (tmp_path / "home/.claude").symlink_to(tmp_path / "foreign")
    conversation = open_conversation("claude-code", build_spec(tmp_path))
    conversation.begin()
    assert (conversation.opening.reason, conversation.opening.before) == ("first", None)
