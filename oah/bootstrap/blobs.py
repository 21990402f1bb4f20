"""Choose the blob store from the settings."""

from __future__ import annotations

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.ports.blobs import Blobs
from oah.settings import Settings


def open_blobs(settings: Settings) -> Blobs:
    """Create the deployment's blob store."""
    return DirectoryBlobs(settings.blobs)
