"""The conformance matrix of real agents, and a session helper for its tests.

`python -m tests.support.agents.conformance` writes the matrix to docs/reference/conformance.md.
"""

import fcntl
import json
import os
import re
import secrets
import subprocess
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

import pytest

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.mock_model import MockModel, ModelRequest
from oah.client import Client
from tests.support.agents.real_agents import PACKAGES, PROGRAMS, chosen, environment, package_of, program_of
from tests.support.waiting import eventually

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "conformance.md"
PASSED = Path(__file__).parents[2] / "system" / "agents" / "passed.json"
"""The behaviours that each agent passed when they were last recorded."""
SECONDS = 100
DRIVERS = {"Screen": "", "Headless": "-headless", "ACP": "-acp", "Direct": "-direct"}

BEHAVIOURS = {
    "exact_reply": "Starts in a git repository; markdown, a long JSON line and 300 lines arrive exactly",
    "usage": "A run has token counts and a model step",
    "repeated_reply": "Each prompt is sent once, and two equal replies both arrive",
    "long_prompt": "A 17 KB prompt with quotes arrives intact",
    "attach": "The terminal can be viewed and typed into",
    "approval": "A permission request becomes a question",
    "tool_and_diff": "A tool call is a step, and its edit is in the diff",
    "denial": "A denied tool call is a `denied` step",
    "cancel": "Cancel stops a busy turn, and the session continues",
    "steering": "Text sent during a turn is answered in that run",
    "rollback": "Rollback removes the voided prompt",
    "context_too_long": "An oversized prompt fails as `provider_context_too_long`",
    "idle_timeout": "The idle timeout ends a hung model call",
    "model_timeout": "The model timeout ends a hung model call",
    "step_timeout": "The step timeout ends a hung tool",
    "forced_cancel": "A forced cancel kills a detached child",
    "recovery": "After `kill -9` of the worker, the agent dies and the conversation resumes",
    "message": "A message is answered in the conversation",
    "wrong_key": "401 fails as `provider_authentication`",
    "rate_limit": "429 fails as `provider_rate_limit`",
    "unavailable": "500 fails as `provider_unavailable`",
    "unreachable": "A refused connection fails as `provider_unavailable`",
    "check": "`oah agent check` passes",
}

DAILY_AGENTS = [name + suffix for name in ("claude-code", "codex") for suffix in ("-direct", "-acp", "", "-headless")]
DAILY_WORK = {
    "subagent": "A run waits for its subagent, relays its question and counts its tokens",
    "background": "A background command ends within the run, or is stopped with a warning",
    "tall_command": "A question shows the whole command, even if it is taller than the screen",
    "deny_rule": "A deny rule stops a command, also in a subagent and with `permissions=all`",
    "allow_rule": "An allow pattern approves a command only if it matches every line",
    "odd_prompts": "Prompts with `@path`, markup, tabs or a final backslash arrive, or the run warns",
    "slash_text": "A prompt that starts with `/clear` never runs as a command",
    "blocked_prompt": "A prompt that a hook refuses fails as `prompt_blocked`",
    "cancel_command": "Cancel stops the running command and leaves no files",
    "failed_command": "A failed command is one `failed` step with its text",
    "broken_stream": "A broken stream gives the accepted text once, or a retryable error",
    "output_limit": "A reply at the output limit is continued exactly, or fails",
    "error_kinds": "An exhausted quota and a refusal are not retried",
    "compaction": "`/compact` returns no earlier reply",
    "compaction_usage": "The tokens of a compaction are counted",
    "questions": "Questions take a choice, several choices or free text",
    "plan": "The approval of a plan has the whole plan",
    "plan_mode": "Plan mode outlasts a restart, and `permissions=plan` starts each run in it",
    "startup_dialog": "A startup dialog about MCP servers or hooks is a question; cancel changes no settings",
    "worktree": "`EnterWorktree` keeps the reply",
    "options": "`model`, `effort` and `instructions` reach the provider, also after a resume",
    "permissions": "`read_only` changes nothing; `edit` edits without a question",
    "mcp_server": "`mcp_servers` adds a tool, with a variable from the session",
    "attachments": "An attached text and image reach the model",
    "output_schema": "Structured output is validated and returned as JSON",
    "arguments": "`OAH_AGENT_ARGS` applies to every run, or each run warns",
    "project_instructions": "`CLAUDE.md` or `AGENTS.md` is loaded",
    "skill": "A skill of the repository can be invoked",
    "custom_subagent": "A subagent that the repository defines is used",
    "stop_hook": "A `Stop` hook can demand more work",
    "tool_hook": "A repository's `PostToolUse` hook runs",
    "project_settings": "The repository's settings select the model",
    "git_commit": "A commit by the agent is in the diff",
    "large_output": "A command with 5 MB of output completes",
    "large_edit": "A 200-line file can be approved and written",
    "image_tool": "The agent can look at an image in the repository",
    "review": "`/review` returns its reply and tokens",
    "new_conversation": "`/clear` or `/new` starts a conversation",
}

RUN_ENDINGS = {
    "subagent_before_reply": "A subagent that ends before its parent's reply leaves the same files as without OAH",
    "subagent_during_reply": "The same, if the subagent ends during the reply",
    "subagent_after_reply": "The same, if it ends after the parent has stopped waiting",
    "late_command": "The same for a background command that wakes the model after its reply",
    "monitor": "The same for a monitor whose output wakes the model",
    "subagent_command": "A subagent's background command is awaited, or gives a warning",
    "endless_monitor": "A monitor's lines do not extend the wait for background commands",
    "goal": "The model cannot set a goal that outlasts the run",
    "wake_up": "The model cannot schedule a turn for after the run",
    "stray_turn": "With `OAH_BACKGROUND_WAIT=keep`, a turn between runs is interrupted and reported",
    "failed_server": "An MCP server of the repository that cannot start gives a warning",
    "fallback_model": "A fallback model gives a warning",
    "huge_report": "An oversized report of an edit gives a warning",
    "changed_instructions": "Changed instructions reach the conversation once: warm, restarted, compacted or forked",
}

# Profiles, behaviours and the reason why they do not apply.
LIMITS = [
    ("*-headless", "attach approval", "Headless mode has no screen and asks no questions."),
    ("aider* llm*", "approval tool_and_diff denial step_timeout forced_cancel", "The program makes no tool calls."),
    ("*-headless gemini* qwen* opencode* pi copilot* aider llm", "steering", "The profile does not enable steering."),
    ("pi*", "approval denial", "The program never asks for permission."),
    ("llm", "long_prompt", "The program reads one line at a time, so OAH rejects the prompt."),
    ("*-acp *-direct", "attach", "The terminal shows a log of the turn and takes no input."),
    (
        "*-headless",
        "tall_command allow_rule questions plan startup_dialog large_edit",
        "Headless mode asks no questions.",
    ),
    ("*-acp *-direct", "startup_dialog", "The protocol has no startup dialogs."),
    ("claude-code claude-code-headless", "compaction_usage", "The transcript does not record these tokens."),
    ("claude-code-acp codex-acp codex-direct codex-headless", "new_conversation", "The mode has no such command."),
    ("codex-headless", "compaction compaction_usage review", "The mode has no slash commands."),
    (
        "codex-headless",
        "blocked_prompt custom_subagent stop_hook tool_hook project_settings",
        "The profile does not trust the repository, so its `.codex` is not loaded.",
    ),
    ("codex*", "plan plan_mode worktree wake_up monitor endless_monitor", "The model has no such tool."),
    ("claude-code claude-code-headless", "plan_mode", "The driver cannot read or select the program's mode."),
    ("claude-code*", "goal", "Only a user can set a goal."),
    ("codex*", "late_command subagent_command stray_turn", "The end of a command does not wake the model."),
    ("claude-code-headless", "stray_turn", "No process remains between runs."),
    ("codex* *-acp *-headless claude-code", "huge_report", "The driver gets no copy of the edited file."),
    ("claude-code-headless", "wake_up endless_monitor", "The program waits for it, so it belongs to the run."),
    ("codex* claude-code", "fallback_model", "The mode has no such setting."),
    ("codex codex-headless codex-acp claude-code", "failed_server", "The program asks first, or does not report it."),
]

PARTIAL = [("codex-headless", "subagent attachments"), ("codex", "questions attachments")]

COMPACTS = "opencode*"
"""Profiles whose program recovers from an oversized prompt."""

NO_REWIND = "opencode* llm*"
"""Profiles whose conversation is in a database, from which OAH cannot remove a turn."""

KEEPS_PROMPT = f"{NO_REWIND} aider*"
"""Profiles whose interrupted turn stays after a recovery. aider's history does not mark the model's responses."""

# What runs without OAH_TEST_FULL. Starting a program is the main cost.
DEFAULT_CELLS = [
    ("codex-acp", "approval cancel message mcp_server"),  # The release group has these, and most of the others.
    ("*", "exact_reply usage denial"),
    ("claude-code codex gemini", "repeated_reply long_prompt approval tool_and_diff cancel rollback idle_timeout"),
    ("gemini *-headless", "wrong_key"),
    ("codex", "attach recovery message rate_limit check"),
    ("claude-code", "step_timeout tall_command slash_text blocked_prompt"),
    ("claude-code codex", "subagent odd_prompts"),
    ("claude-code-acp codex-acp", "deny_rule output_schema"),
    ("*-direct", " ".join(BEHAVIOURS | DAILY_WORK | RUN_ENDINGS)),
    ("claude-code-acp", "allow_rule questions output_limit plan_mode"),
]

# The settings below are those that docs/reference/agents.md gives.
ALLOW_TOOLS = {
    "claude-code-headless": "--allowedTools=Bash,Edit,Write",
    "codex-headless": "--dangerously-bypass-approvals-and-sandbox",
    "gemini-headless": "--approval-mode=yolo",
    "qwen-headless": "--approval-mode=yolo",
    "copilot-headless": "--allow-all-tools",
    "opencode-headless": "--auto",
}
ASK_FOR_TOOLS = {"qwen": "--approval-mode=default", "qwen-headless": "--approval-mode=default"}


def matches(agent: str, patterns: str) -> bool:
    return any(fnmatch(agent, pattern) for pattern in patterns.split())


def limit_of(agent: str, behaviour: str) -> int | None:
    """Return the number of the limit that excludes a cell, if any."""
    found = (
        n for n, (agents, names, _) in enumerate(LIMITS, 1) if matches(agent, agents) and behaviour in names.split()
    )
    return next(found, None)


def selected_cells(behaviours: dict[str, str]) -> list[Any]:
    """Return the (agent, behaviour) parameters to test, grouped by agent."""
    profiles = load_profiles()
    agents = [name + suffix for name in chosen() for suffix in DRIVERS.values() if name + suffix in profiles]
    return [
        pytest.param(agent, name, id=f"{agent}:{name}")
        for agent in agents
        for name in behaviours
        if limit_of(agent, name) is None and (name in BEHAVIOURS or agent in DAILY_AGENTS)
        if os.environ.get("OAH_TEST_FULL")
        or any(matches(agent, patterns) and name in names.split() for patterns, names in DEFAULT_CELLS)
    ]


def record_result(agent: str, behaviour: str, *, passed: bool) -> None:
    """Update the recorded results and the page if OAH_TEST_RECORD is set."""
    if not os.environ.get("OAH_TEST_RECORD"):
        return
    with PASSED.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        results = json.loads(PASSED.read_text())
        others = set(results.get(agent, "").split()) - {behaviour}
        results[agent] = " ".join(sorted(others | {behaviour} if passed else others))
        PASSED.write_text(json.dumps(results, indent=2, sort_keys=True) + "\n")
        PAGE.write_text(render_page(), encoding="utf-8")


def render_page() -> str:
    lines = [
        "# Agent conformance",
        "",
        "Each ✓ is a passed test that drives the real program through the API, against a mock model.",
        "Each test also checks that the model gets no request between runs.",
        "A number refers to a [limit](#limits). `OAH_TEST_RECORD=1 make test-agents` records the results.",
        '`make test-agents AGENTS="codex pi" VERSIONS=newest` tests other versions, below `OAH_AGENTS_DIR`.',
    ]
    profiles = load_profiles()
    lines += [
        "",
        "## Claude Code and Codex",
        "",
        *_table(
            DAILY_AGENTS, {key: f"{text} (`{key}`)" for key, text in BEHAVIOURS.items()} | DAILY_WORK | RUN_ENDINGS
        ),
    ]
    lines += ["", "## Other programs", "", "Of the tests above, these programs take the ones that have a short name."]
    lines += ["The tables omit the tests that all of them pass."]
    for driver, suffix in DRIVERS.items():
        agents = [name + suffix for name in PROGRAMS if name + suffix in profiles.keys() - DAILY_AGENTS]
        if agents:
            exceptions = {key: f"`{key}`" for key in BEHAVIOURS if any(_cell(each, key) != "✓" for each in agents)}
            lines += ["", f"### {driver}", "", *_table(agents, exceptions)]
    lines += ["", "## Limits", "", *(f"{number}. {limit[2]}" for number, limit in enumerate(LIMITS, 1))]
    lines += [
        "",
        "† Rollback starts a new conversation.",
        "",
        "‡ The program compacts the conversation instead, and the run completes.",
        "",
        "§ The interrupted prompt cannot be removed, so it is sent again with a note to continue.",
        "",
        "¶ The model must open an attachment itself, and asks its questions in the reply. `codex-headless`",
        "fails as `subagent_unfinished` if the model does not wait for its subagent.",
    ]
    return "\n".join(lines) + "\n"


def _table(agents: list[str], behaviours: dict[str, str]) -> list[str]:
    versions = [PACKAGES[package_of(agent)].package.replace("==", "@").rpartition("@")[2] for agent in agents]
    rows = [["", *agents], ["---"] * (len(agents) + 1), ["Version", *versions]]
    rows += [[text, *(_cell(agent, key) for agent in agents)] for key, text in behaviours.items()]
    return [f"|{'|'.join(row)}|" for row in rows]


def _cell(agent: str, behaviour: str) -> str:
    if limit := limit_of(agent, behaviour):
        return f"({limit})"
    if behaviour not in json.loads(PASSED.read_text()).get(agent, "").split():
        return "?"
    if any(matches(agent, agents) and behaviour in names.split() for agents, names in PARTIAL):
        return "✓¶"
    if behaviour == "context_too_long" and matches(agent, COMPACTS):
        return "✓‡"
    if behaviour == "recovery" and matches(agent, KEEPS_PROMPT):
        return "✓§"
    return "✓†" if behaviour == "rollback" and matches(agent, NO_REWIND) else "✓"


def find_plan_file(model: MockModel, session_id: str) -> str:
    """Return the file for a session's plan. Other sessions name theirs in requests to the same model."""
    sent = json.dumps([request.body for request in model.requests])
    return re.findall(rf'/[^ "]*/{session_id}/[^ "]*plans/[\w-]+\.md', sent)[-1]


def unique() -> str:
    return f"w{secrets.token_hex(5)}"


class AgentSession:
    """A session of a real agent in a new git repository."""

    def __init__(
        self,
        client: Client,
        model: MockModel,
        agent: str,
        root: Path,
        *,
        key: str = "dummy",
        url: str = "",
        options: dict[str, Any] | None = None,
        **env: str,
    ):
        self.client, self.model, self.agent = client, model, agent
        self.program = PROGRAMS[program_of(agent)]
        self.repository = root / "repo"
        subprocess.run(["git", "init", "-q", self.repository], check=True)
        provider = environment(agent, url or model.url, root / "config", key=key)
        del provider["PATH"]  # The worker has to find the program.
        env = self.env = {**provider, "OAH_AGENT_ARGS": ASK_FOR_TOOLS.get(agent, ""), **env}
        place = {} if "repository" in (options or {}) else {"cwd": str(self.repository)}
        self.id = client.create_session(agent, env=env, **place, **(options or {}))["id"]
        self.allows_tools = env["OAH_AGENT_ARGS"] == ALLOW_TOOLS.get(agent)
        self.questions: list[dict[str, Any]] = []

    def write(self, name: str, content: str | dict[str, Any]) -> Path:
        file = self.repository / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(content if isinstance(content, str) else json.dumps(content))
        return file

    def next_question(self, run_id: str) -> dict[str, Any]:
        def find() -> dict[str, Any] | None:
            run = self.client.run(run_id)
            if run["ended_at"]:
                raise RuntimeError(f"the run ended without a question: {self.client.result(run_id)}")
            return run["question"] if run["question"] and not run["question"]["answered"] else None

        return eventually(find, within=SECONDS, every=0.3, description="a question")

    def submit(self, prompt: str, **options: Any) -> str:
        return self.client.submit(self.id, prompt, **options)["id"]

    def poll(self, run_id: str, *, allow: bool = True) -> dict[str, Any] | None:
        """Answer a pending permission question, and return the run if it has ended."""
        run = self.client.run(run_id)
        question = run.get("question")
        if run["status"] == "waiting_tool" and question and not question["answered"]:
            if question["kind"] != "permission":
                raise RuntimeError(f"unexpected question: {question}")
            self.questions.append(question)
            self.client.send_input(run_id, "yes" if allow else "no")
        if run["status"] in ("queued", "running", "waiting_tool"):
            return None
        return {**run, "output": self.client.result(run_id)["output"]}

    def wait(self, run_id: str, *, allow: bool = True) -> dict[str, Any]:
        return eventually(lambda: self.poll(run_id, allow=allow), within=SECONDS, every=0.3, description="the run ends")

    def complete(self, prompt: str, **options: Any) -> dict[str, Any]:
        run = self.wait(self.submit(prompt, **options))
        assert run["status"] == "completed", run["error"]
        return run

    def start_blocked(self, word: str, **options: Any) -> str:
        """Submit a run whose model call hangs until `model.let_go`, and wait for that call."""
        self.model.hold(word)
        run_id = self.submit(f"think about {word}", **options)
        eventually(
            lambda: self.model.requests_containing(word) or self.poll(run_id),
            within=SECONDS,
            every=0.3,
            description="a model call",
        )
        assert self.model.requests_containing(word), self.client.run(run_id)["error"]
        return run_id

    def history(self, word: str) -> str:
        """Return the user messages that were sent with a prompt, ignoring side requests such as for a title."""
        requests: list[ModelRequest] = self.model.requests_containing(word)
        return "\n".join(
            max(reversed(requests), key=lambda each: (bool(each.body.get("tools")), len(each.texts))).texts
        )

    def outcomes(self, run: dict[str, Any], kind: str) -> list[str]:
        return [step["outcome"] for step in self.client.steps(run["id"]) if step["kind"] == kind]


if __name__ == "__main__":
    PAGE.write_text(render_page(), encoding="utf-8")
