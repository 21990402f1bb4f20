"""Run command hooks as child processes, and send URL hooks through the egress-checked HTTP sender.

A command runs in its own Unix session with no shell or stdin. Its clean environment describes the run in `OAH_*`
variables. Output is read continuously so that the command never blocks, and only an excerpt is kept. Its process group
is killed when it exits or times out.
"""

import contextlib
import json
import os
import select
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from datetime import timedelta

from oah.core.model.runs.hook import Hook
from oah.ports.hooks import EXCERPT_BYTES, HookResult
from oah.ports.http import HttpRequest, HttpResponse, HttpSender

_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_POLL_SECONDS = 0.1


class HookExecutor:
    """`HookCaller` implementation for commands and URLs."""

    def __init__(self, sender: HttpSender) -> None:
        self._sender = sender

    def call(self, hook: Hook, facts: Mapping[str, str], *, stop: Callable[[], bool] = lambda: False) -> HookResult:
        """Run the hook. `stop` interrupts only commands; an HTTP request is limited by its timeout alone."""
        if hook.url is not None:
            return self._send(hook, hook.url, facts)
        return _run_command(hook, facts, stop)

    def _send(self, hook: Hook, url: str, facts: Mapping[str, str]) -> HookResult:
        body = json.dumps(dict(facts), ensure_ascii=False).encode("utf-8", "replace")
        headers = {"content-type": "application/json"}
        call = HttpRequest(url, body, headers, timeout=hook.timeout, excerpt=EXCERPT_BYTES)
        response = self._sender.send(call)
        if not isinstance(response, HttpResponse):
            return HookResult(response.fault.value, response.message, response.duration)
        succeeded = 200 <= response.status < 300
        reason, message = (None, "") if succeeded else ("http_status", f"returned HTTP {response.status}")
        return HookResult(reason, message, response.duration, response.text)


def _run_command(hook: Hook, facts: Mapping[str, str], stop: Callable[[], bool]) -> HookResult:
    started = time.monotonic()
    try:
        child = subprocess.Popen(
            hook.command,
            env={"PATH": _PATH, "LANG": "C.UTF-8", **_environment(facts)},
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    except (OSError, ValueError) as error:
        return HookResult("not_started", str(error), timedelta(seconds=time.monotonic() - started))
    try:
        excerpt, reason = _collect_output(child, started + hook.timeout.total_seconds(), stop)
    finally:
        _kill_process_group(child)
    duration = timedelta(seconds=time.monotonic() - started)
    output = excerpt.decode("utf-8", "replace")
    if reason is not None:
        message = "timed out" if reason == "timeout" else "was interrupted"
        return HookResult(reason, message, duration, output)
    if child.returncode:
        return HookResult("exit_status", f"exit status {child.returncode}", duration, output)
    return HookResult(None, "", duration, output)


def _environment(facts: Mapping[str, str]) -> dict[str, str]:
    return {f"OAH_{name.upper()}": value.replace("\0", "") for name, value in facts.items()}


def _collect_output(child: subprocess.Popen[bytes], end: float, stop: Callable[[], bool]) -> tuple[bytes, str | None]:
    """Read output until the child exits, times out or is interrupted.

    Returns the start of the output and the reason for aborting, if any.
    """
    assert child.stdout is not None  # started with stdout=PIPE
    fd = child.stdout.fileno()
    os.set_blocking(fd, False)
    excerpt = bytearray()
    open_ = True
    while True:
        ended = child.poll() is not None
        open_ = open_ and _read(fd, excerpt, 0.0 if ended else _POLL_SECONDS)
        if ended:
            return bytes(excerpt), None
        if time.monotonic() >= end:
            return bytes(excerpt), "timeout"
        if stop():
            return bytes(excerpt), "interrupted"
        if not open_:
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(_POLL_SECONDS)


def _read(fd: int, output: bytearray, seconds: float) -> bool:
    """Read available output, keeping at most the excerpt size. Return False at EOF."""
    poller = select.poll()
    poller.register(fd, select.POLLIN | select.POLLHUP)
    if not poller.poll(seconds * 1000):
        return True
    try:
        data = os.read(fd, 65536)
    except BlockingIOError:
        return True
    remaining = EXCERPT_BYTES - len(output)
    output.extend(data[: max(remaining, 0)])
    return bool(data)


def _kill_process_group(child: subprocess.Popen[bytes]) -> None:
    """Kill the child's process group and reap the child. Processes that left the group survive."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(child.pid, signal.SIGKILL)
    child.wait()
    if child.stdout is not None:
        child.stdout.close()
