"""Fill a deployment with a bound secret, a checkpoint and a sleeping run. Releases have these since 0.4.0."""

import json
from pathlib import Path

from tests.compatibility.deployment import Api
from tests.support import eventually
from tests.support.agents import continuing_agent

KEY = "sk-bound-4f9c1e7a2b8d4c60"
# The stored origin must not name a port. Workers reach the provider as their HTTP proxy instead.
ORIGIN = "http://provider.localhost"
SETTINGS = {"OAH_WORKER__SLEEP_SECONDS": "1", "OAH_WORKER__WAIT_TIMEOUT_SECONDS": str(50 * 365 * 86_400)}


def install_profile(directory: Path) -> Path:
    """Install the agent's profile and return its path. It names this machine's Python, so no archive has it."""
    path = directory / "agents.d" / f"{continuing_agent.NAME}.toml"
    path.write_text(continuing_agent.PROFILE + '\n[home]\nmode = "archived"\n')
    return path


def write_turns(api: Api) -> dict[str, dict[str, str]]:
    """Create the sessions and return their ids. One run stays active, so the worker's drain takes its checkpoint."""
    api.call("PUT", "/v1/secrets/BOUND", {"value": KEY, "origin": ORIGIN})
    bound = {"session": api.create("/v1/sessions", agent="shell", env={"KEY": {"secret": "BOUND"}})}

    # This session has its own working directory, so only its home is saved.
    asleep = _start(api, ["echo before >> ~/log", f"{continuing_agent.ASK}echo approved >> ~/log"], cwd="/")
    eventually(lambda: is_asleep(api, asleep["run"]), within=60, every=0.2, description="the run sleeps")

    block_once = "test -e blocked || { touch blocked; sleep 600; }"
    interrupted = _start(api, ["echo before >> log", block_once, "echo after >> log"])
    marker = f"/v1/sessions/{interrupted['session']}/files/blocked"
    eventually(lambda: api.get(marker).is_success, within=60, every=0.2, description="the second call starts")
    return {"bound": bound, "asleep": asleep, "interrupted": interrupted}


def is_asleep(api: Api, run: str) -> bool:
    reason = api.call("GET", f"/v1/runs/{run}")["wait_reason"]
    return bool(reason and reason.get("asleep"))


def _start(api: Api, commands: list[str], **options: str) -> dict[str, str]:
    session = api.create("/v1/sessions", agent=continuing_agent.NAME, **options)
    return {"session": session, "run": api.submit(session, json.dumps(commands))}
