"""Choose the blob store from the settings."""

from pathlib import Path
from urllib.parse import urlsplit

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.errors import InvalidRequest
from oah.ports.blobs import Blobs
from oah.ports.store.store import Store
from oah.settings import Settings
from oah.settings.blobs import DATABASE_BLOBS_URL, parse_s3_url


def open_blobs(settings: Settings, store: Store) -> Blobs:
    """Create the deployment's blob store, which connects on first use. Raises InvalidRequest."""
    return open_blobs_at(settings.blobs_url or str(settings.blobs), store)


def open_blobs_at(address: str, store: Store) -> Blobs:
    """Create the blob store at a URL or in a directory. Raises InvalidRequest."""
    if address == DATABASE_BLOBS_URL:
        return store.blobs
    if address and not urlsplit(address).scheme:
        return DirectoryBlobs(Path(address))
    try:
        location = parse_s3_url(address)
    except ValueError as error:
        raise InvalidRequest(f"invalid blob store: {error}") from error
    try:
        from oah.adapters.blobs.s3 import S3Blobs  # noqa: PLC0415 - may be missing
    except ModuleNotFoundError as error:
        raise InvalidRequest(
            f"OAH_BLOBS_URL=s3://… needs the package {error.name}",
            code="invalid_settings",
            hint="install OAH again with the s3 extra; see docs/how-to/install.md",
        ) from error
    return S3Blobs(**location._asdict())
