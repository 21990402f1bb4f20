"""Copy blobs between stores."""

from oah.core.model.storage.artifact import HOMES_ROOT
from oah.errors import Unavailable
from oah.ports.blobs import Blobs
from oah.ports.store.maintenance.session_storage import SessionStorageStore


def copy_blobs(source: Blobs, destination: Blobs, sessions: SessionStorageStore) -> int:
    """Copy the blobs that are missing or differ in size, and return their number. Safe to interrupt and repeat.

    Raises Unavailable, also for a source that lacks all session files, as an unmounted volume does.
    """
    homes = (each.home for each in sessions.read_usable_sessions(None))
    if not any(source.keys(HOMES_ROOT)) and any(home and home.snapshot for home in homes):
        raise Unavailable(
            "the configured blob store has no session files, although the database names some",
            code="blobs_unavailable",
            hint="OAH_BLOBS_URL or OAH_BLOBS_DIR must name the old store, and its volume must be mounted",
        )
    copied = 0
    for key in source.keys(""):
        if source.size(key) != destination.size(key) and (data := source.get(key)) is not None:
            destination.put(key, data)
            copied += 1
    return copied
