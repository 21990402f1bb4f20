"""A program's records are found where the session's variables put them, and other people's are left alone."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from oah.adapters.agents.drivers.resume import Conversation
from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.logs.files import LogFiles
from oah.adapters.agents.logs.locations import find_moved_directories
from oah.adapters.agents.profiles import read_builtin_profile
from oah.errors import AgentError
from oah.ports.agent import AgentSpec

REF = "0199a3b2-1111-4222-8333-444455556666"


def authorize(directory, *_):
    if directory.endswith("/foreign"):
        raise AgentError("it belongs to another workspace", code="cwd_forbidden")


def build_spec(root, **directories):
    names = dict.fromkeys(("agent_id", "session_id", "workspace_id", "profile", "run_id", "worker_id"), "x")
    env = {name: str(root / value) for name, value in directories.items()}
    spec = AgentSpec(**names, attempt=1, cwd=str(root), home=str(root / "home"), deadline_boottime=0, env=env)
    return replace(spec, moved_directories=find_moved_directories(spec, SimpleNamespace(authorize_cwd=authorize)))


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
