"""Compare a turn through OAH with the agent program on its own, against a model that answers at once.

The real programs work in a small repository. OAH has one worker and SQLite. Times are medians of seven alternating
pairs. The bare client starts the same adapter in a new home.
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.deployment import seconds
from benchmarks.prompts import OAH
from benchmarks.report import Report, describe_machine, progress, table
from oah.adapters.agents.profiles import load_profiles
from oah.adapters.mock_model import mock_model
from oah.testing.fleet import Fleet
from tests.support.agents import real_agents
from tests.support.samples.git_repos import create_repository

PROMPT = "Say hello"
IMPORTS = (sys.executable, "-c", "import httpx, click")


def direct_commands(url: str) -> dict[str, list[str]]:
    """Return each program's own one-shot command."""
    provider = f'model_providers.mock={{name="mock",base_url="{url}/v1",env_key="OPENAI_API_KEY"}}'
    settings = ("-c", provider, "-c", "model_provider=mock", "-c", "features.plugins=false")
    return {"claude-code": ["claude", "-p", PROMPT], "codex": ["codex", "exec", *settings, PROMPT]}


def run_bare_client(agent: str, project: Path, env: dict[str, str]) -> None:
    """Run one turn of the profile's adapter in a new home, with the profile's variables and files."""
    profile = load_profiles()[agent]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        for file in profile.tables["files"]:
            path = Path(home, file["path"])
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(re.sub(r"\{env:(\w+)[^}]*\}", lambda match: env[match[1]], file["text"]))
        command = [sys.executable, str(Path(__file__).with_name("acp_client.py")), PROMPT, *profile.argv]
        subprocess.run(command, cwd=project, env={**profile.env, **env, "HOME": home}, capture_output=True, check=True)


def compare(rounds: int, own: Callable[[], object], other: Callable[[], object]) -> list[object]:
    """Alternate two actions, discard the first pair, and return their medians and the ratio."""
    pairs = [(seconds(own), seconds(other)) for _ in range(rounds + 1)][1:]
    first, second = map(statistics.median, zip(*pairs, strict=True))
    return [first, second, f"{first / second:.2f} ×"]


def measure_list_without_keys(rounds: int) -> list[object]:
    """Time `oah run list` for a user who has no key, and has set only the API's address and the data directory."""
    with (
        tempfile.TemporaryDirectory() as name,
        Fleet(Path(name, "data"), workers=1, lease_seconds=30, env={"OAH_AUTH": "off"}) as fleet,
    ):
        env = {"PATH": os.defpath, "HOME": name, "OAH_API_URL": fleet.url, "OAH_DATA_DIR": str(fleet.data_dir)}
        run = partial(subprocess.run, cwd=name, env=env, input="", capture_output=True, check=True, text=True)
        times = compare(rounds, partial(run, [OAH, "run", "list"]), partial(run, IMPORTS))
    return ["`oah run list` with `OAH_AUTH=off`", "Importing httpx and click", *times]


def measure(*, quick: bool) -> Report:
    """Measure warm turns, new sessions and one list command."""
    rounds, rows = 1 if quick else 7, []
    path = real_agents.path("claude-code", "codex", *map(real_agents.package_of, ("claude-code-acp", "codex-acp")))
    machine = describe_machine()
    with (
        tempfile.TemporaryDirectory() as name,
        mock_model(pause_seconds=0) as model,
        Fleet(Path(name, "data"), workers=1, lease_seconds=30, env={"PATH": path}) as fleet,
    ):
        client, project = fleet.client, create_repository(Path(name, "project"), {"a": b""})
        run = partial(subprocess.run, cwd=project, input="", capture_output=True, check=True, text=True)

        def turn(session: str) -> None:
            if error := client.wait(client.submit(session, PROMPT), timeout=120)["error"]:
                raise RuntimeError(error)

        caller = {"PATH": os.defpath, "HOME": name, "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
        for program, command in direct_commands(model.url).items():
            for agent in (f"{program}-direct", f"{program}-acp", program):
                progress(agent)
                env = real_agents.environment(agent, model.url, Path(name))
                session = client.create_session(agent, cwd=project, env=env)["id"]
                offline = {
                    "HTTPS_PROXY": model.url,
                    "NO_PROXY": "127.0.0.1",
                    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
                }
                direct = partial(run, command, env={**env, **offline, "PATH": path, "HOME": name})
                rows.append(
                    [
                        f"Warm SDK turn, `{agent}`",
                        f"`{' '.join(command[:2])}`",
                        *compare(rounds, partial(turn, session), direct),
                    ]
                )
                client.close_session(session)
        for agent in ("claude-code-acp", "codex-acp"):
            progress(f"oah exec, {agent}")
            env = real_agents.environment(agent, model.url, Path(name))
            options = [f"--env={variable}={value}" for variable, value in env.items()]
            execute = partial(run, [OAH, "exec", "--agent", agent, *options, PROMPT], env=caller)
            bare = partial(run_bare_client, agent, project, env)
            rows.append(
                [f"`oah exec` in a new session, `{agent}`", "A bare ACP client", *compare(rounds, execute, bare)]
            )
        listing = partial(run, [OAH, "run", "list"], env=caller)
        imports = partial(run, IMPORTS, env=caller)
        rows.append(["`oah run list`", "Importing httpx and click", *compare(rounds, listing, imports)])
    rows.append(measure_list_without_keys(rounds))
    header = ["Measure", "Baseline", "OAH, s", "Baseline, s", "Ratio"]
    return Report(f"{table(header, rows)}\n\n{machine}")
