"""Install real agent programs and configure them for the mock model.

Tests install on demand. `python -m tests.support.agents.real_agents [NAME...]` installs the named programs, all of
them, or the default set with `quick`. Pinned versions come from the configured pip and npm registries and go to
`OAH_AGENTS_DIR` or the user's cache. Node comes from the PATH. `OAH_TEST_VERSIONS` selects `pinned` (default), `oldest`
or `newest`.
"""

import fcntl
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.agents.mock_provider import configure_mock_provider
from oah.adapters.agents.profiles import load_profiles
from oah.adapters.mock_model import Response
from tests.support.servers.conda import conda_bin

CACHE = Path(os.environ.get("OAH_AGENTS_DIR") or Path.home() / ".cache" / "oah-agents")
_SYSTEM = "/usr/local/bin:/usr/bin:/bin"


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """An agent program with its pinned pip or npm `package`.

    `oldest` is the oldest supported version, if not the pinned one. `shell` names its tool for shell commands.
    `python` is the version for a pip package that does not support OAH's.
    """

    package: str
    binary: str
    oldest: str = ""
    pip: bool = False
    python: str = ""
    shell: str = ""

    def call_shell(
        self, command: str, *, escalate: bool = True, background: bool = False, reason: str | None = None
    ) -> Response:
        """Return a call of the shell tool that the program offers. With `escalate`, Codex asks to leave its sandbox."""
        if self.shell != "exec_command":
            extra = {"run_in_background": True} if background else {}
            arguments = {"command": command, "description": reason or "make a file", **extra}
            return Response(tool=self.shell, arguments=arguments)
        arguments = {"cmd": command, "yield_time_ms": 250 if background else 30_000}
        if escalate:
            arguments |= {"sandbox_permissions": "require_escalated", "justification": reason or "may I?"}
        return Response(tool="exec", arguments=f"text(await tools.exec_command({json.dumps(arguments)}));")

    def call_subagent(self, prompt: str) -> Response:
        """Return a call that starts a subagent with the program's default arguments."""
        if self.binary == "codex":
            return Response(tool="collaboration.spawn_agent", arguments={"task_name": "part", "message": prompt})
        return Response(tool="Agent", arguments={"description": "one part", "prompt": prompt})

    def run_command(self, command: str) -> str:
        """Return a mock model directive that runs a shell command, asking for permission if the program can."""
        arguments = {"command": command, "description": "make a file"}
        if self.shell == "exec_command":
            arguments = {"cmd": command, "sandbox_permissions": "require_escalated", "justification": "may I?"}
        return f"[[use:{self.shell} {json.dumps(arguments)}]]"

    @property
    def tool(self) -> str:
        """A directive that creates the file `here`."""
        return self.run_command("touch here")


PROGRAMS: Mapping[str, Program] = {
    "claude-code": Program(
        package="@anthropic-ai/claude-code@2.1.361", oldest="2.1.197", binary="claude", shell="Bash"
    ),
    "codex": Program(package="@openai/codex@0.182.0", oldest="0.171.0", binary="codex", shell="exec_command"),
    "gemini": Program(package="@google/gemini-cli@0.72.0", oldest="0.61.0", binary="gemini", shell="run_shell_command"),
    "opencode": Program(package="opencode-ai@1.19.6", oldest="1.18.33", binary="opencode", shell="bash"),
    "qwen": Program(package="@qwen-code/qwen-code@0.24.4", oldest="0.15.10", binary="qwen", shell="run_shell_command"),
    "pi": Program(package="@mariozechner/pi-coding-agent@0.73.1", binary="pi", shell="bash"),
    "copilot": Program(package="@github/copilot@1.0.102", binary="copilot", shell="bash"),
    "aider": Program(package="aider-chat==0.86.2", binary="aider", pip=True, python="3.12"),
    "llm": Program(package="llm==0.38", binary="llm", pip=True),
}

ACP_ADAPTERS: Mapping[str, Program] = {
    "claude-code-acp": Program(package="@agentclientprotocol/claude-agent-acp@0.119.2", binary="claude-agent-acp"),
    "codex-acp": Program(package="@agentclientprotocol/codex-acp@2.18.0", binary="codex-acp"),
}
"""Separate packages for programs without an ACP mode. Each brings its own copy of the program."""
GATEWAYS = {"litellm": Program(package="litellm[proxy]==1.117.1", binary="litellm", pip=True)}
CLIENTS = {
    "langchain-mq9": Program(package="langchain-mq9==0.3.5", binary="python", pip=True),
    "schemathesis": Program(package="schemathesis==4.32.5", binary="python", pip=True),
}
PACKAGES = {**PROGRAMS, **ACP_ADAPTERS, **GATEWAYS, **CLIENTS}

QUICK = ("claude-code", "codex", "gemini")
"""Programs tested by default."""

_SELECTION = "OAH_TEST_AGENTS"


def chosen() -> tuple[str, ...]:
    """Return the programs named by `OAH_TEST_AGENTS` (`all` or a list), or the default set."""
    selection = os.environ.get(_SELECTION, "")
    return tuple(PROGRAMS) if selection == "all" else tuple(filter(None, selection.replace(",", " ").split())) or QUICK


def chosen_adapters() -> list[str]:
    """Return the ACP adapters of the chosen programs."""
    return [name for name in ACP_ADAPTERS if program_of(name) in chosen()]


def summary_line() -> str:
    """Describe the selected programs for the pytest header."""
    names = chosen()
    left = [name for name in PROGRAMS if name not in names]
    return f"real agents: {', '.join(names)}; not in this run: {', '.join(left) or 'none'} (node {_node()})"


# --- node ---


def node() -> Path:
    """Return node from the PATH, or raise RuntimeError."""
    found = shutil.which("node")
    if found is None:
        raise RuntimeError("node is not on the PATH: install Node.js 26 or newer")
    return Path(found).resolve()


def npm(*arguments: str, seconds: float = 600.0) -> None:
    """Run npm. On failure, raise RuntimeError with its output."""
    _run("npm", *arguments, seconds=seconds)


def _node() -> str:
    try:
        return subprocess.run([node(), "--version"], capture_output=True, text=True, timeout=30).stdout.strip() or "?"
    except OSError, RuntimeError, subprocess.TimeoutExpired:
        return "none"


def path(*names: str) -> str:
    """Install the programs if needed and return a PATH with them and their runtime."""
    found = [str(install(name)) for name in names]
    if not all(PACKAGES[name].pip for name in names):
        found.append(str(node().parent))
    return ":".join([*found, _SYSTEM])


# --- installing ---


def _selected(name: str) -> tuple[str, str]:
    """Return the requirement to install and a label for its version. `newest` is reinstalled daily."""
    program = PACKAGES[name]
    package, separator, pinned = program.package.rpartition("==" if program.pip else "@")
    choice = os.environ.get("OAH_TEST_VERSIONS") or "pinned"
    if choice == "newest":
        return package if program.pip else f"{package}@latest", time.strftime("newest-%Y%m%d")
    version = {"pinned": pinned, "oldest": program.oldest or pinned}[choice]
    return package + separator + version, version


def _prefix(name: str) -> Path:
    return CACHE / f"{name}@{_selected(name)[1]}"


def binaries(name: str) -> Path:
    """Return the directory of the program's executable."""
    return _prefix(name) / ("bin" if PACKAGES[name].pip else "node_modules/.bin")


def installed(name: str) -> bool:
    """Return whether the pinned version is installed."""
    stamp = _prefix(name) / ".package"
    return stamp.is_file() and stamp.read_text() == _selected(name)[0]


def install(name: str) -> Path:
    """Install the program under a file lock if needed, and return its bin directory. Raise RuntimeError on failure."""
    program, prefix = PACKAGES[name], _prefix(name)
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f".{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not installed(name):
            shutil.rmtree(prefix, ignore_errors=True)
            if program.pip:
                _pip(_selected(name)[0], prefix, program.python)
            else:
                _npm(_selected(name)[0], prefix)
            (prefix / ".package").write_text(_selected(name)[0])
    return binaries(name)


def _pip(package: str, prefix: Path, version: str) -> None:
    python = str(conda_bin(f"python={version}") / "python") if version else sys.executable
    _run(python, "-m", "venv", str(prefix))
    install = ("-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile")
    _run(str(prefix / "bin" / "python"), *install, package, seconds=1800)


def _npm(package: str, prefix: Path) -> None:
    prefix.mkdir(parents=True)
    npm("install", "--silent", "--no-audit", "--no-fund", "--prefix", str(prefix), package)


def _run(*argv: str, seconds: float = 600.0) -> None:
    try:
        done = subprocess.run(argv, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=seconds)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RuntimeError(f"{' '.join(argv)}: {error}") from error
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(argv)}: exit {done.returncode}\n{(done.stderr or done.stdout)[-2000:]}")


def program_of(agent: str) -> str:
    """Return the program behind a profile name."""
    return agent.removesuffix("-headless").removesuffix("-acp").removesuffix("-direct")


def package_of(agent: str) -> str:
    """Return the key in `PACKAGES` that provides a profile's executable."""
    return agent if agent in ACP_ADAPTERS else program_of(agent)


def environment(agent: str, url: str, directory: Path, *, key: str = "dummy") -> dict[str, str]:
    """Install the program and return the variables that point it at the model, as its profile's `[check]` has them."""
    provider = configure_mock_provider(load_profiles()[agent], url, directory, key=key)
    return {"PATH": path(package_of(agent)), **provider}


def main(names: list[str]) -> int:
    """Install the programs and print a line for each. Return 1 if any fails."""
    failed = False
    for name in (*QUICK, *ACP_ADAPTERS) if names == ["quick"] else names or list(PROGRAMS):
        begun = time.monotonic()
        try:
            where = install(name)
            print(f"{name:12} {_selected(name)[0]} in {where} ({time.monotonic() - begun:.0f} s)")
        except RuntimeError as error:
            failed = True
            print(f"{name:12} FAILED: {error}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
