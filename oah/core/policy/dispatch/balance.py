"""Divide ready runs among the workers of a pool.

Each worker publishes an *offer* with its load and its *room*, the number of runs that it could start now. Workers pull
their runs, so each one computes its own share from the offers of the others. A stale offer usually shows too little
load. That only makes this worker's share smaller, and it then computes a new one.
"""

import heapq
from collections.abc import Collection, Sequence

from oah.core.model.fleet.capacity import Offer


def compute_share(own: Offer, peers: Sequence[Offer], profiles: Collection[str], *, ready: int, weight: int) -> int:
    """Return how many of the `ready` runs a worker should claim now. Each run needs `weight` slots.

    The runs are assigned one by one to the worker that would then have the lowest load per slot. A tie goes to another
    worker, because all workers may decide at once and must not all take the same run.

    As an exception, a worker that is at most one run ahead of the least loaded one may always take one run. Workers of
    equal size therefore end within two runs of each other, and a single run rarely has to be passed on.
    """
    rooms = [(peer, room) for peer in peers if (room := peer.room_for(profiles))]
    own_room = own.room_for(profiles)
    if not rooms or ready >= own_room + sum(room for _, room in rooms):
        return own_room
    workers = [*rooms, (own, own_room)] if own_room else rooms
    taken = [0] * len(workers)
    heap = [((offer.load + weight) / offer.slots, index) for index, (offer, _) in enumerate(workers)]
    heapq.heapify(heap)
    for _ in range(ready):
        _, index = heapq.heappop(heap)
        taken[index] += 1
        offer, room = workers[index]
        if taken[index] < room:
            heapq.heappush(heap, ((offer.load + (taken[index] + 1) * weight) / offer.slots, index))
    is_level = (own.load - weight) / own.slots <= min(peer.load / peer.slots for peer, _ in rooms)
    return min(max(taken[-1], int(is_level)), own_room)


def rank_peers(peers: Sequence[Offer], profiles: Collection[str]) -> list[Offer]:
    """Return the workers that have room for the profiles, least loaded first."""
    return sorted((peer for peer in peers if peer.room_for(profiles)), key=lambda peer: peer.load / peer.slots)
