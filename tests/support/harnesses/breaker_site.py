"""Queue a backlog on a `Site`, and do the leader's work for its circuit breakers."""

from oah.services.dispatch.breakers import AdvanceBreakers
from oah.services.dispatch.placement import SessionPlacement
from tests.support import eventually
from tests.support.harnesses.attempts import AGENT, ENDED
from tests.support.harnesses.store_driver import EPOCH, RawDatabase

ONE_SLOT = {"worker": {"slots": 1}}


def queue(site, count, run=None, **fields):
    sessions = [site.client.create_session(AGENT, **fields)["id"] for _ in range(count)]
    return [site.client.submit(session, "Work.", **run or {})["id"] for session in sessions]


def advance(site):
    AdvanceBreakers(site.store.breakers, SessionPlacement(site.store, site.resources.broker), is_enabled=True)(EPOCH)


def await_held(site, runs):
    """Wait until each run has ended or is held, and return the held ones."""

    def is_settled(run):
        found = site.client.run(run)
        return found["status"] in ENDED or (found["wait_reason"] or {}).get("code") == "circuit_open"

    for run in runs:
        eventually(lambda run=run: is_settled(run))
    return [run for run in runs if site.status(run) == "queued"]


def find_problems(client):
    return [each for each in client.problems() if each["kind"] != "no_leader"]


def start_trial(site):
    RawDatabase(site.database_url).query("UPDATE breakers SET next_trial_at = since WHERE next_trial_at IS NOT NULL")
    advance(site)
