"""Parse `OAH_BLOBS_URL`."""

import re
from typing import Annotated, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

from pydantic import AfterValidator

DATABASE_BLOBS_URL = "database://"


class S3Location(NamedTuple):
    """A bucket and key prefix. Without `endpoint` and `region`, the AWS configuration applies."""

    bucket: str
    prefix: str
    endpoint: str | None
    region: str | None
    addressing: str | None


def parse_s3_url(url: str) -> S3Location:
    """Parse `s3://BUCKET[/PREFIX][?endpoint=URL&region=NAME&addressing=STYLE]`. Raises ValueError."""
    parts = urlsplit(url)
    if parts.scheme != "s3":
        raise ValueError("expected s3://BUCKET/PREFIX or database://; for a directory, set OAH_BLOBS_DIR instead")
    if "@" in url:
        raise ValueError("put credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, not in the URL")
    if not re.fullmatch(r"[A-Za-z0-9._-]{1,255}", parts.netloc):
        raise ValueError("expected a bucket name after s3://; name the server with ?endpoint=https://HOST:PORT")
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    endpoint, region = options.pop("endpoint", None), options.pop("region", None)
    if (addressing := options.pop("addressing", None)) not in (None, "path", "virtual"):
        raise ValueError(f"addressing must be path or virtual, got {addressing!r}")
    if options:
        raise ValueError(f"unknown option {min(options)!r}: expected endpoint, region or addressing")
    if endpoint is not None and not re.fullmatch(r"https?://[A-Za-z0-9.:\[\]-]+(/\S*)?", endpoint):
        raise ValueError("the endpoint must be an http:// or https:// URL with a valid host name")
    return S3Location(parts.netloc, unquote(parts.path).strip("/"), endpoint, region or None, addressing)


def _validate(url: str | None) -> str | None:
    url = (url or "").strip()
    if url and url != DATABASE_BLOBS_URL:
        parse_s3_url(url)
    return url or None


BlobsUrl = Annotated[str | None, AfterValidator(_validate)]
