"""Tests for parsing and executing command and HTTP hooks."""

import threading
from collections.abc import Callable, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.hooks.caller import HookExecutor
from oah.core.dialogue.config.hooks import parse_hooks
from oah.core.model.runs.hook import Hook, HookTrigger
from oah.core.model.runs.run import RunStatus
from oah.errors import InvalidRequest
from oah.ports.hooks import EXCERPT_BYTES, HookResult
from oah.ports.http import HttpFailure, HttpFault, HttpRequest, HttpResponse
from oah.testing import processes
from tests.support import eventually
from tests.support.harnesses.terminals import sleep_argument, sleeping_pids
from tests.support.samples.profiles import parse_profile

SECOND = timedelta(seconds=1)


def test_hooks_of_a_profile() -> None:
    profile = parse_profile(
        """
        name = "x"
        kind = "command"
        argv = ["true"]
        [[hooks]]
        name = "notify"
        when = ["on_failed", "on_timed_out"]
        url = "https://example.org/hook"
        [[hooks]]
        name = "prepare"
        when = "before_run"
        command = ["git", "fetch"]
        timeout_seconds = 2.5
        """,
        source="x.toml",
    )
    notify, prepare = profile.hooks
    assert (notify.url, notify.when) == ("https://example.org/hook", {HookTrigger.ON_FAILED, HookTrigger.ON_TIMED_OUT})
    assert (prepare.command, prepare.timeout) == (("git", "fetch"), 2.5 * SECOND)


@pytest.mark.parametrize(
    ("table", "word"),
    [
        ({}, "name"),
        ({"name": "a b"}, "name"),
        ({"name": "a", "when": "before_run"}, "command and url"),
        ({"name": "a", "when": "before_run", "command": ["x"], "url": "http://x"}, "command and url"),
        ({"name": "a", "when": "sometimes", "command": ["x"]}, "when"),
        ({"name": "a", "when": [], "command": ["x"]}, "when"),
        ({"name": "a", "when": "before_run", "command": "rm -rf"}, "list of words"),
        ({"name": "a", "when": "before_run", "command": []}, "list of words"),
        ({"name": "a", "when": "before_run", "url": "ftp://x"}, "http"),
        ({"name": "a", "when": "before_run", "command": ["x"], "timeout_seconds": 0}, "timeout_seconds"),
        ({"name": "a", "when": "before_run", "command": ["x"], "timeout_seconds": True}, "timeout_seconds"),
        ({"name": "a", "when": "before_run", "command": ["x"], "shell": True}, "shell"),
    ],
)
def test_invalid_hook_error_names_source(table: dict[str, Any], word: str) -> None:
    with pytest.raises(InvalidRequest, match=word) as caught:
        parse_hooks([table], source="oah.toml")
    assert caught.value.code == "invalid_hook"
    assert "oah.toml: hook 1" in caught.value.message


def test_every_terminal_status_has_hook_trigger() -> None:
    ends = {status: HookTrigger.for_status(status) for status in RunStatus}
    assert {status for status, when in ends.items() if when} == {status for status in RunStatus if status.terminal}


# --- calls -----------------------------------------------------------------------------------------------------------


class Sender:
    """Fake HTTP sender with a fixed response."""

    def __init__(self, answer: HttpResponse | HttpFailure) -> None:
        self.answer = answer
        self.calls: list[HttpRequest] = []

    def send(self, call: HttpRequest) -> HttpResponse | HttpFailure:
        self.calls.append(call)
        return self.answer

    def send_all(self, calls: Any) -> list[HttpResponse | HttpFailure]:
        return [self.send(call) for call in calls]


def hook(*command: str, url: str | None = None, seconds: float = 10) -> Hook:
    when = frozenset({HookTrigger.AFTER_RUN})
    return Hook(name="h", when=when, command=command, url=url, timeout=timedelta(seconds=seconds))


def call(one: Hook, facts: Mapping[str, str] | None = None, stop: Callable[[], bool] = lambda: False) -> HookResult:
    return HookExecutor(Sender(HttpResponse(204, "", SECOND))).call(one, facts or {}, stop=stop)


def test_command_does_not_inherit_worker_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_DATABASE_URL", "postgresql://secret")
    answer = call(hook("env"), {"run_id": "run_1", "status": "failed"})
    assert answer.reason is None
    found = dict(line.split("=", 1) for line in answer.output.splitlines())
    assert (found["OAH_RUN_ID"], found["OAH_STATUS"]) == ("run_1", "failed")
    assert set(found) == {"PATH", "LANG", "OAH_RUN_ID", "OAH_STATUS"}


def test_command_failure_is_returned_as_result() -> None:
    failed = call(hook("sh", "-c", "echo out; echo err >&2; exit 3"))
    assert (failed.reason, failed.output) == ("exit_status", "out\nerr\n")
    assert call(hook("/nonesuch")).reason == "not_started"
    assert call(hook("kill\0")).reason == "not_started"


def test_timed_out_hook_is_killed_with_children() -> None:
    sleep = f"sleep {sleep_argument(7601)}"
    answer = call(hook("sh", "-c", f"trap '' TERM; {sleep} & echo hung; {sleep}", seconds=0.5))
    assert (answer.reason, answer.output) == ("timeout", "hung\n")
    eventually(lambda: sleeping_pids(7601) == [], description="the hook's children have exited")


def test_hook_is_interrupted_on_stop() -> None:
    gone = threading.Event()
    gone.set()
    assert call(hook("sleep", sleep_argument(7602)), stop=gone.is_set).reason == "interrupted"
    eventually(lambda: sleeping_pids(7602) == [], description="the hook's children have exited")


def test_large_output_is_truncated_without_blocking() -> None:
    answer = call(hook("sh", "-c", "yes word | head -c 5000000; echo end >&2"))
    assert (answer.reason, len(answer.output)) == (None, EXCERPT_BYTES)


def test_child_holding_stdout_does_not_block_hook() -> None:
    answer = call(hook("sh", "-c", f"sleep {sleep_argument(7603)} & echo done", seconds=20))
    assert (answer.reason, answer.output) == (None, "done\n")
    eventually(lambda: sleeping_pids(7603) == [])


def test_a_program_that_closes_its_output_is_waited_for() -> None:
    answer = call(hook("sh", "-c", "exec >&- 2>&-; sleep 0.3; exit 4"))
    assert answer.reason == "exit_status"


def test_hooks_leak_no_file_descriptors() -> None:
    import os

    call(hook("true"))
    before = processes.descriptors(os.getpid())
    for _ in range(5):
        call(hook("true"))
        call(hook("/nonesuch"))
        call(hook("sleep", "60", seconds=0.1))
    assert processes.descriptors(os.getpid()) <= before


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (HttpResponse(204, "", SECOND), None),
        (HttpResponse(302, "", SECOND), "http_status"),
        (HttpResponse(500, "oops", SECOND), "http_status"),
        (HttpFailure(HttpFault.TIMEOUT, "slow", SECOND), "timeout"),
        (HttpFailure(HttpFault.REFUSED, "10.0.0.1 is a private address", SECOND), "refused"),
    ],
)
def test_http_hook_posts_json_and_reports_failures(answer: HttpResponse | HttpFailure, reason: str | None) -> None:
    sender = Sender(answer)
    found = HookExecutor(sender).call(hook(url="https://example.org/h", seconds=3), {"run_id": "r", "status": "ümlaut"})
    assert found.reason == reason
    (sent,) = sender.calls
    assert (sent.method, sent.timeout, sent.headers["content-type"]) == ("POST", 3 * SECOND, "application/json")
    assert "ümlaut" in sent.body.decode()


def test_builtin_profiles_define_no_hooks() -> None:
    from oah.adapters.agents.profiles import load_profiles

    assert all(profile.hooks == () for profile in load_profiles(Path("/nonesuch")).values())
