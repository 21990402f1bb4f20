"""A program's records are found where the session's variables put them."""

from dataclasses import replace

import pytest

from oah.adapters.agents.drivers.resume import Conversation
from oah.adapters.agents.logs.expressions import compile_signal_rules
from oah.adapters.agents.logs.files import LogFiles
from oah.adapters.agents.profiles import read_builtin_profile
from oah.ports.agent import AgentSpec
from tests.support.agents.agent_specs import open_files

REF = "0199a3b2-1111-4222-8333-444455556666"


def build_spec(root, **directories):
    names = dict.fromkeys(("agent_id", "session_id", "workspace_id", "profile", "run_id", "worker_id"), "x")
    env = {name: str(root / value) for name, value in directories.items()}
    return AgentSpec(**names, attempt=1, cwd=str(root), home=str(root / "home"), deadline_boottime=0, env=env)


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text('{"type": "user"}\n')
    return path


def find_logs(spec, root):
    return [each.path for each in LogFiles(open_files(spec), "TOOL=.config/tool").find([".config/tool/log"])]


def open_conversation(name, spec):
    profile = read_builtin_profile(name)
    return Conversation(open_files(spec), profile.tables, source=name, signals=compile_signal_rules(profile))


@pytest.mark.parametrize(
    ("variables", "log", "is_found"),
    [
        ({"HOME": "own"}, "own/.config/tool/log", True),
        ({"HOME": "own", "XDG_DATA_HOME": "xdg"}, "own/.config/tool/log", True),
        ({"HOME": "own", "XDG_CONFIG_HOME": "xdg"}, "xdg/tool/log", True),
        ({"XDG_CONFIG_HOME": "xdg", "TOOL": "tool"}, "tool/log", True),
        ({"HOME": "own"}, "home/.config/tool/log", True),
        ({"TOOL": "home/tool"}, "home/tool/log", True),
    ],
)
def test_log_follows_the_most_specific_variable(tmp_path, variables, log, is_found):
    path = write(tmp_path / log)
    assert find_logs(build_spec(tmp_path, **variables), tmp_path) == [path] * is_found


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


@pytest.mark.parametrize("rolls_back", [False, True])
@pytest.mark.parametrize("directory", ["own", "link"])
def test_repair_and_rollback_follow_the_programs_variable(tmp_path, directory, rolls_back):
    (tmp_path / "home").mkdir()
    (tmp_path / "link").symlink_to("own")
    spec = replace(build_spec(tmp_path, CODEX_HOME=directory), session_ref=REF, is_voided=lambda _: rolls_back)
    open_conversation("codex", spec).save_checkpoint("earlier")
    transcript = write(tmp_path / f"own/sessions/2027/rollout-1-{REF}.jsonl")
    transcript.write_text(transcript.read_text() + '{"unfinished')
    open_conversation("codex", spec).begin()
    assert not transcript.exists() if rolls_back else transcript.read_text() == '{"type": "user"}\n'


def test_link_within_the_home_keeps_its_conversation(tmp_path):
    write(tmp_path / f"home/dotfiles/projects/a/{REF}.jsonl")
    (tmp_path / "home/.claude").symlink_to("dotfiles")
    assert REF in open_conversation("claude-code", build_spec(tmp_path)).begin()


def test_link_in_the_home_reveals_no_conversation_of_another_workspace(tmp_path):
    write(tmp_path / f"foreign/projects/a/{REF}.jsonl")
    (tmp_path / "home").mkdir()
    (tmp_path / "home/.claude").symlink_to(tmp_path / "foreign")
    conversation = open_conversation("claude-code", build_spec(tmp_path))
    conversation.begin()
    assert (conversation.opening.reason, conversation.opening.before) == ("first", None)
