"""Store the offers of a pool's workers in Redis.

An *offer* states a worker's load and how many more runs of each profile it can start. Workers compare their offers to
divide the ready runs among themselves.
"""

import json
from collections.abc import Iterator, Sequence
from datetime import timedelta

from oah.adapters.redis.codec import as_ms, split_rows
from oah.adapters.redis.connection import RedisConnection, ScriptCall
from oah.adapters.redis.scripts import Value
from oah.core.model.dispatch.lane import Lane
from oah.core.model.fleet.capacity import Offer
from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.ports.broker.offers import Demand, PeerOffer


class RedisOffers:
    """Stores each worker's load and free capacity in Redis. Implements `WorkerOffers`."""

    def __init__(self, connection: RedisConnection) -> None:
        self._connection = connection

    def exchange_offer(
        self, pool: str, offer: Offer, picks: Sequence[tuple[Lane, ReadyClass]] = (), *, ttl: timedelta
    ) -> Demand:
        """Publish a worker's offer for `ttl`, and return the ready work for `picks` and the other workers' offers.

        An offer with no capacity is withdrawn instead, unless the worker is making room for a large agent.
        """
        data = {"slots": offer.slots, "load": offer.load, "room": dict(offer.room), "making_room": offer.making_room}
        data["takes_resumed"] = offer.takes_resumed
        text = json.dumps(data) if offer.room or offer.making_room else None
        fixed: list[Value] = [pool, offer.worker_id, text, as_ms(ttl)]
        call = ScriptCall("offer", fixed, {"pick": [(str(lane), ready_class.value) for lane, ready_class in picks]})
        _, parked, others, *rest = self._connection.run_scripts(None, [call])[0]
        counts, peers = rest[: len(picks)], rest[len(picks) :]
        return Demand(
            ready={pick: int(count) for pick, count in zip(picks, counts, strict=True) if count != "0"},
            parked=int(parked),
            alone=others == "0",
            peers=tuple(_decode_peers(peers)),
        )


def _decode_peers(words: Sequence[str]) -> Iterator[PeerOffer]:
    """Decode offers, skipping unreadable ones. Their workers replace them within seconds."""
    for worker, expires_ms, text in split_rows(words, 3):
        try:
            data = json.loads(text)
            room = {str(profile): int(runs) for profile, runs in data["room"].items() if int(runs) > 0}
            offer = Offer(
                worker_id=WorkerId(worker),
                slots=max(int(data["slots"]), 1),
                load=int(data["load"]),
                room=room,
                making_room=data.get("making_room") is True,
                takes_resumed=data["takes_resumed"] is True,
            )
            yield PeerOffer(offer, int(expires_ms))
        except ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError:
            continue
