"""Find the current run's variables inside an agent that outlives its runs."""

import os
from collections.abc import Mapping

_NAMES = ("OAH_RUN_ID", "OAH_ATTEMPT", "OAH_RUN_KEY", "OAH_API_URL", "OAH_NATS_URL")


def read_run_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables from `$OAH_SCRATCH/run.env`, or none if the environment has a key or names another API."""
    if "OAH_SCRATCH" not in env or env.get("OAH_RUN_KEY") or env.get("OAH_API_KEY"):
        return {}
    try:
        with open(os.path.join(env["OAH_SCRATCH"], "run.env"), encoding="utf-8", errors="replace") as file:
            lines = [line.rstrip("\n").partition("=") for line in file]
    except OSError:
        return {}
    found = {name: value for name, _, value in lines if name in _NAMES}
    url = found.get("OAH_API_URL", "")
    return found if url and (env.get("OAH_API_URL") or url).rstrip("/") == url.rstrip("/") else {}
