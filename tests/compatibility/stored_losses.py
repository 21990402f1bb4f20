"""Fill a deployment with waiting suspects and a finished erasure. The archives have these since 0.10.0."""

from oah.testing.fleet import Fleet
from tests.compatibility.deployment import Api
from tests.support import eventually

GATE = "/v1/secrets/GATE"
OPEN_GATE = "open-for-all-suspects"
ERASED_SESSION = {"key": "ticket-10", "agent": "shell"}
ERASED_TEXT = "pasted-before-the-erasure"
_SUSPECTS = 2


def write_suspects(api: Api, fleet: Fleet) -> dict[str, str]:
    """Lose the worker of several runs twice. Return each queued run by its session, which is paused."""

    def are_all(status: str, losses: int) -> bool:
        found = [api.call("GET", f"/v1/runs/{run}") for run in runs.values()]
        return all((each["status"], each["recovery_attempts"]) == (status, losses) for each in found)

    api.call("PUT", GATE, {"value": "closed-for-now"})
    sessions = [api.create("/v1/sessions", agent="shell", env={"GATE": {"secret": "GATE"}}) for _ in range(_SUSPECTS)]
    command = f"test ${{#GATE}} = {len(OPEN_GATE)} || sleep 600; echo resumed"
    runs = {session: api.submit(session, command) for session in sessions}
    for losses in (0, 1):
        eventually(lambda losses=losses: are_all("running", losses), within=120, every=0.2)
        for session in sessions * losses:
            api.call("POST", f"/v1/sessions/{session}/pause")
        fleet.kill(0)
        fleet.restart(0)
    eventually(lambda: are_all("queued", 2), within=120, every=0.2, description="the suspects wait")
    return runs


def write_erasure(api: Api) -> dict[str, str]:
    """Erase a keyed conversation. Return the erasure and the session."""
    run = api.call("POST", "/v1/runs", {"session": ERASED_SESSION, "input": f"echo {ERASED_TEXT} > ~/log"})
    api.finish(run["id"])
    erasure = api.create("/v1/erasures", key=ERASED_SESSION["key"])
    eventually(lambda: api.call("GET", f"/v1/erasures/{erasure}")["state"] == "erased", within=120, every=0.2)
    return {"id": erasure, "session": run["session_id"]}
