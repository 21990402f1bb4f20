"""A sample of every session and run field, which the entry point tests send and expect to find stored."""

from pathlib import Path
from typing import Any, NamedTuple


class Sample(NamedTuple):
    """A field's value in the HTTP API, and the options that give it. It must differ from the default.

    Samples are sent together. One that excludes another field, as `cwd` excludes `worktree`, is sent `alone`.
    """

    value: Any
    flags: str
    alone: bool = False


SESSION_SAMPLES = {
    "agent": Sample("shell", "--agent shell"),
    "pool": Sample("gpu", "--pool gpu"),
    "title": Sample("Nightly", "--title Nightly"),
    "wake": Sample("eager", "--wake eager"),
    "cwd": Sample("/srv/app", "--cwd /srv/app"),
    "worktree": Sample({"repo": "/srv/app", "ref": "main"}, "--worktree /srv/app@main", alone=True),
    "repository": Sample(
        {"url": "https://git.example.test/shop.git", "ref": "next", "secret": "git", "setup": "make", "check": "tox"},
        "--repo https://git.example.test/shop.git --ref next --repo-secret git --setup make --check tox",
        alone=True,
    ),
    "auto_publish": Sample("branch", "--auto-publish branch", alone=True),
    "env": Sample({"A": "1", "KEY": {"secret": "provider"}}, "--env A=1 --secret KEY=provider"),
    "model": Sample("large", "--model large"),
    "effort": Sample("high", "--effort high"),
    "instructions": Sample("Be brief.", "--instructions 'Be brief.'"),
    "permissions": Sample("edit", "--permissions edit"),
    "mcp_servers": Sample({"notes": {"command": "notes"}}, """--mcp-servers '{"notes": {"command": "notes"}}'"""),
    "delegate_to": Sample(["shell"], "--delegate-to shell"),
    "messages_from": Sample("related", "--messages-from related"),
    "project_config": Sample("none", "--project-config none"),
    "max_memory_bytes": Sample(2**30, "--max-memory 1GiB"),
    "max_processes": Sample(50, "--max-processes 50"),
    "allowed_hosts": Sample(
        ["pkg.test", "*.example.test:8443"], "--allow-host pkg.test --allow-host *.example.test:8443"
    ),
    "labels": Sample({"team": "web"}, "--label team=web"),
    "metadata": Sample({"ticket": 7}, """--session-metadata '{"ticket": 7}'"""),
}

RUN_SAMPLES = {
    "class": Sample("subagent", "--class subagent"),
    "delay_seconds": Sample(600, "--delay 10m"),
    "run_at": Sample("TOMORROW", "--at TOMORROW", alone=True),
    "after": Sample(["PARENT"], "--after PARENT", alone=True),
    "after_failure": Sample("run", "--after-failure run"),
    "require_check": Sample(True, "--require-check", alone=True),
    "deadline": Sample("TOMORROW", "--deadline TOMORROW"),
    "timeout_seconds": Sample(61, "--timeout 61"),
    "start_timeout_seconds": Sample(620, "--start-timeout 620"),
    "idle_timeout_seconds": Sample(63, "--idle-timeout 63"),
    "step_timeout_seconds": Sample(64, "--step-timeout 64"),
    "model_timeout_seconds": Sample(65, "--model-timeout 65"),
    "max_tokens": Sample(5000, "--max-tokens 5000"),
    "max_cost_usd": Sample(2.5, "--max-cost 2.50"),
    "attachments": Sample(
        [{"name": "attachment.txt", "data": "aGVsbG8K"}], f"--attach {Path(__file__).with_name('attachment.txt')}"
    ),
    "output_schema": Sample({"type": "object"}, """--output-schema '{"type": "object"}'"""),
    "publish": Sample({"pull_request": True}, "--pr", alone=True),
    "max_retries": Sample(2, "--max-retries 2"),
    "retry": Sample(
        {"initial_seconds": 2, "factor": 3, "max_seconds": 40, "jitter": 0.5, "on": ["exit_nonzero"]},
        "--retry-initial 2 --retry-factor 3 --retry-max 40 --retry-jitter 0.5 --retry-on exit_nonzero",
    ),
    "recovery": Sample({"strategy": "fail", "max_attempts": 4}, "--recovery-strategy fail --recovery-max-attempts 4"),
    "order": Sample("skip_failed", "--order skip_failed"),
    "priority": Sample(9, "--priority 9"),
    "on_busy": Sample("interrupt", "--on-busy interrupt", alone=True),
    "parent_run_id": Sample("PARENT", "--parent PARENT"),
    "command": Sample(True, "--command", alone=True),
    "metadata": Sample({"commit": "abc"}, """--metadata '{"commit": "abc"}'"""),
}
