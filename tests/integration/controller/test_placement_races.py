"""Test that Redis follows SQL when a session changes between a read of SQL and the write to Redis."""

from datetime import timedelta

import pytest

from oah.core.model.sessions.session import HoldReason
from oah.ports.store.protocol import StartClaim
from oah.ports.telemetry import NullTelemetry
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.placement import DeadLease, SessionPlacement
from oah.services.dispatch.start import StartRuns


class Race:
    """The worker `w1` has claimed a session with one run."""

    def __init__(self, world):
        self.world = world
        self.session = world.sessions[0]
        self.leader = world.leaders[0]
        self.epoch = self.leader.epochs.current()
        self.places = SessionPlacement(world.store, self.leader.broker)
        self.worker = world.workers["w1"]
        world.submit(self.session)
        self.claim = self.take(self.worker)

    def take(self, worker):
        worker.claim()
        return worker.entries[self.session].claimed

    def start(self, claim, meanwhile):
        world = self.world
        affinity = HostAffinity(world.store.conversations, world.broker, world.lease)
        start = StartRuns(world.store, world.broker, self.leader.epochs, NullTelemetry(), world.lease, affinity)
        replies = start.commit("w2.1", [StartClaim(self.session, claim.token)])
        meanwhile()
        assert start.place([claim], replies)

    def claim_behind_the_owner(self):
        """Let Redis forget the active run's lease, and return another worker's claim for the next run."""
        self.worker.start()
        self.world.submit(self.session)
        self.release()
        return self.take(self.world.workers["w2"])

    def release(self):
        self.places.release_unowned(self.epoch, [DeadLease(self.session, self.claim.token)])

    @property
    def lease(self):
        return self.world.broker.get_leases(self.epoch, [self.session])[0]


@pytest.fixture
def race(make_world):
    return Race(make_world(sessions=1))


def test_refused_start_gives_the_owner_only_the_rest_of_its_lease(race):
    race.start(race.claim_behind_the_owner(), meanwhile=lambda: race.world.advance(2))
    assert race.lease.token == race.claim.token
    assert race.lease.life <= race.world.lease - 2 * race.world.second


def test_refused_start_releases_a_session_whose_owner_has_finished(race):
    race.start(race.claim_behind_the_owner(), meanwhile=lambda: race.worker.settle(race.session))
    assert race.lease.place == "ready"


@pytest.mark.parametrize(("is_lifted", "place"), [(False, "held"), (True, "ready")])
def test_refused_start_copies_only_a_hold_that_still_exists(race, is_lifted, place):
    world = race.world
    world.store.sessions.hold_session(race.session, None, HoldReason.BACKOFF, until_in=timedelta(hours=1))
    race.start(race.claim, lambda: is_lifted and world.sql.execute("UPDATE sessions SET holds = '{}', held = 0"))
    assert race.lease.place == place


def test_lease_is_not_restored_for_an_owner_that_has_finished(race):
    race.worker.start()
    owners = race.world.store.owners.list_owners()
    race.world.submit(race.session)
    race.worker.settle(race.session)
    race.places.restore(race.epoch, owners, {race.session: race.world.lease})
    assert race.lease.place == "ready"


def test_release_finds_a_run_that_arrives_after_its_read(race):
    race.worker.start()
    race.worker.settle(race.session, free_lost=True)
    race.leader.broker.before["recover"] = lambda: race.world.submit(race.session, enqueued=False)
    race.release()
    assert race.lease.place == "ready"


def test_release_keeps_a_pause(race):
    race.world.store.sessions.hold_session(race.session, None, HoldReason.PAUSED, until_in=None)
    race.release()
    assert race.lease.place == "held"


def test_other_workers_claim_does_not_keep_a_dead_owner(race):
    world = race.world
    race.claim_behind_the_owner()
    world.sql.age(world.lease // timedelta(milliseconds=1) + 1)
    world.lead(0, "recover_stale_owners")
    assert world.store.owners.list_owners() == []
