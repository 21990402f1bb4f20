"""Read what a session's latest snapshot or checkpoint holds."""

from contextlib import suppress

from oah.adapters.homes.snapshots.format import HOME, Node, SnapshotDamaged
from oah.adapters.homes.snapshots.store import SnapshotStore


def read_saved_home(store, session):
    """Return the text of all files in the saved home, or an empty text if there is none."""
    snapshots, state = SnapshotStore(store.blobs, session), store.sessions.get_session(session, None).home
    if state is None or state.snapshot is None:
        return ""
    with suppress(SnapshotDamaged):  # A later checkpoint has replaced this one.
        home = snapshots.load(state.snapshot).trees[HOME]
        chunks = (chunk for node in map(Node.decode, snapshots.read_manifest(home)) for chunk in node.chunks)
        return b"".join(snapshots.read_chunks(chunks)).decode(errors="replace")
    return ""
