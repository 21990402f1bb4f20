"""Interface through which the workers of a pool share their load, in order to divide ready runs."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Protocol

from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Offer
from oah.core.model.runs.run import ReadyClass


@dataclass(frozen=True, slots=True)
class PeerOffer:
    """Another worker's offer, which states its load and how many more runs it would accept.

    `version` changes whenever that worker publishes the offer, even without a change.
    """

    offer: Offer
    version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """The ready work and the competing workers at one instant."""

    ready: Mapping[tuple[Lane, ReadyClass], int] = field(default_factory=dict)
    """Sessions that the caps allow to start, for each requested lane and class that has any."""
    parked: int = 0
    """The worker's own parked sessions whose new work the caps allow to start."""
    alone: bool = True
    """Whether no other worker of the pool has an offer."""
    peers: Sequence[PeerOffer] = ()
    """The other offers. They are read only if a session is ready."""


class WorkerOffers(Protocol):
    """Advisory load data. Losing it only makes placement less even."""

    def exchange_offer(
        self, pool: str, offer: Offer, picks: Sequence[tuple[Lane, ReadyClass]] = (), *, ttl: timedelta
    ) -> Demand:
        """Publish a worker's load and free capacity for `ttl`, and return the ready work and the other workers' offers.

        `picks` lists the queues whose ready sessions are counted. An offer with no free capacity is withdrawn instead,
        unless its worker is freeing slots for a large agent.
        """
        ...
