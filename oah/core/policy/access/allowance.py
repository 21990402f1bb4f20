"""Decide whether a workspace may hold one more request open in an API process.

A *held request* lasts until something else happens, as an event stream or a long poll does. Each takes a part of some
resources. A resource has an open part, which any workspace may fill, and a reserve. A workspace gets a place in the
reserve only while it holds less than remains free. The largest user is therefore refused first, and no workspace can
take the last place from one that holds nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

REQUEST_THREADS = 56
"""The API's threads for blocking work. Held requests may take all but eight."""


class Resource(StrEnum):
    """The things of which an API process has a limited number."""

    DESCRIPTORS = "descriptors"
    THREADS = "threads"
    READERS = "readers"
    VIEWERS = "viewers"


class HeldRequest(StrEnum):
    """The kinds of held request."""

    STREAM = "stream"
    WAIT = "wait"
    SUBSCRIPTION = "subscription"
    TERMINAL = "terminal"
    DOWNLOAD = "download"
    WORKER_CALL = "worker_call"
    FORGE_CALL = "forge_call"


COSTS: Mapping[HeldRequest, Mapping[Resource, int]] = {
    HeldRequest.STREAM: {Resource.DESCRIPTORS: 1},
    HeldRequest.WAIT: {Resource.DESCRIPTORS: 1},
    HeldRequest.SUBSCRIPTION: {Resource.DESCRIPTORS: 1, Resource.READERS: 1},
    HeldRequest.TERMINAL: {Resource.DESCRIPTORS: 2, Resource.VIEWERS: 1},
    HeldRequest.DOWNLOAD: {Resource.DESCRIPTORS: 2},
    HeldRequest.WORKER_CALL: {Resource.DESCRIPTORS: 2, Resource.THREADS: 1},
    HeldRequest.FORGE_CALL: {Resource.DESCRIPTORS: 2, Resource.THREADS: 1},
}
"""The resources that each kind of open request takes.

A second descriptor is for a file, or for the connection to a worker or a forge.
"""


@dataclass(frozen=True, slots=True)
class Capacity:
    """How much of one resource, such as threads, an API process has for requests that stay open.

    Any workspace may fill the `open` part. A workspace gets a place in the `reserve` only while it holds less than
    remains free.
    """

    open: int
    reserve: int


class Verdict(StrEnum):
    """The decision about one resource."""

    ADMIT = "admit"
    OVER_SHARE = "over_share"
    """The workspace must wait, so that others still fit."""
    FULL = "full"
    """The workspace holds none of the resource, and the others have left none."""


def compute_capacities(open_files: int) -> dict[Resource, Capacity]:
    """Return the capacity of each resource for an API process that may have `open_files` file descriptors.

    A quarter of the descriptors, up to 1,024, stays free for the stores, ordinary requests and health checks.
    """
    descriptors = open_files - min(open_files // 4, 1024)
    reserve = min(descriptors // 8, 1024)
    return {
        Resource.DESCRIPTORS: Capacity(descriptors - reserve, reserve),
        Resource.THREADS: Capacity(32, 16),
        Resource.READERS: Capacity(5_000, 500),
        Resource.VIEWERS: Capacity(1_000, 100),
    }


def decide(capacity: Capacity, *, cost: int, own: int, total: int) -> Verdict:
    """Decide whether to admit a request that needs `cost` units of a resource.

    `own` is the amount that the request's workspace already holds. `total` is the amount that all workspaces hold.
    """
    if total + cost <= capacity.open or own + cost <= capacity.open + capacity.reserve - total:
        return Verdict.ADMIT
    return Verdict.OVER_SHARE if own else Verdict.FULL
