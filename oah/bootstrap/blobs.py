"""Choose the blob store from the settings."""

from __future__ import annotations

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.errors import InvalidRequest
from oah.ports.blobs import Blobs
from oah.ports.store.protocol import Store
from oah.settings import Settings
from oah.settings.blobs import DATABASE_BLOBS_URL, parse_s3_url


def open_blobs(settings: Settings, store: Store) -> Blobs:
    """Create the deployment's blob store, which connects on first use. Raises InvalidRequest."""
    if settings.blobs_url is None:
        return DirectoryBlobs(settings.blobs)
    if settings.blobs_url == DATABASE_BLOBS_URL:
        return store.blobs
    try:
        from oah.adapters.blobs.s3 import S3Blobs
    except ModuleNotFoundError as error:
        raise InvalidRequest(
            f"OAH_BLOBS_URL=s3://… needs the package {error.name}",
            code="invalid_settings",
            hint='install OAH with the s3 extra: pip install ".[s3]"',
        ) from error
    location = parse_s3_url(settings.blobs_url)
    return S3Blobs(location.bucket, prefix=location.prefix, endpoint=location.endpoint, region=location.region)
