"""Assemble the API's access to the files of sessions."""

from oah.adapters.homes.snapshots.access import BlobSnapshots
from oah.adapters.websocket.files import RemoteDirectory
from oah.ports.blobs import Blobs
from oah.ports.broker.protocol import WorkerRegistry
from oah.ports.store.store import Store
from oah.services.runs.files import SessionFiles


def build_session_files(store: Store, registry: WorkerRegistry, blobs: Blobs, *, limit: int) -> SessionFiles:
    """Build the API's access to session files. `limit` bounds a download from a snapshot."""
    return SessionFiles(
        uploads=store.uploads,
        owners=store.owners,
        runs=store.runs,
        registry=registry,
        open_remote=RemoteDirectory,
        snapshots=BlobSnapshots(blobs, limit),
    )
