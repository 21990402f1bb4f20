"""Blobs in an S3-compatible object store.

A blob is the object `<prefix><key>`, so a blob directory can be copied into a bucket as it is. S3 cannot append, so an
append rewrites the blob's last segment until that holds SEGMENT_BYTES, and then starts a new one. Later segments are
the objects `<prefix>.segments/<key>/<version>/<offset>`. The version is a random token in the first object's metadata:
replacing a blob changes it, which atomically detaches the old segments.

Copying tools drop metadata. A blob with later segments therefore also has an index, `.<name>.last` beside its first
object, with its version and the offset of its last segment. The index also reveals an incomplete copy.
"""

import contextlib
import os
import posixpath
import secrets
import socket
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.exceptions import ConnectionError as BotoConnectionError
from botocore.utils import determine_content_length

from oah.errors import Unavailable
from oah.ports.blobs import MAX_BYTES, check_key, check_size, read_up_to

SEGMENT_BYTES = 512 * 1024
_THREADS = 16
_CACHED_TAILS = 64
_SMALL_BODY_BYTES = 1024 * 1024
_SEGMENTS = ".segments/"
_VERSION = "oah-version"
_NO_VERSION = "0"
_HINT = "check OAH_BLOBS_URL, the bucket and the AWS credentials with `oah doctor --direct`"
_SOCKET_OPTIONS = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 4000),
)
"""Close a connection whose packets are not acknowledged for four seconds, long before the read timeout."""


@dataclass(frozen=True, slots=True)
class _Segment:
    version: str
    offset: int
    size: int


@dataclass(frozen=True, slots=True)
class _Tail:
    """The segment that the next append extends."""

    version: str
    offset: int = 0
    data: bytes = b""


class S3Blobs:
    """Stores blobs in an S3-compatible bucket. Implements `Blobs`.

    Thread-safe. Credentials come from boto3's standard chain.
    """

    def __init__(
        self,
        bucket: str,
        *,
        prefix: str = "",
        endpoint: str | None = None,
        region: str | None = None,
        addressing: str | None = None,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        self._bucket = bucket
        self._prefix = f"{prefix}/" if prefix else ""
        self._endpoint = endpoint
        self._region = region or os.environ.get("AWS_REGION") or None
        self._addressing = addressing
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        # A key has one writer, so its tail can be remembered instead of downloaded for every append.
        self._tails: dict[str, _Tail] = {}

    @cached_property
    def _client(self) -> Any:
        config = Config(
            connect_timeout=3,
            read_timeout=20,
            retries={"mode": "standard", "total_max_attempts": 3},
            max_pool_connections=32,
            # Many S3-compatible servers reject the checksum trailers that boto3 otherwise adds.
            request_checksum_calculation=os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION") or "when_required",
            response_checksum_validation=os.environ.get("AWS_RESPONSE_CHECKSUM_VALIDATION") or "when_required",
            s3={"addressing_style": self._addressing} if self._addressing else None,
        )
        client = boto3.Session().client("s3", endpoint_url=self._endpoint, region_name=self._region, config=config)
        # botocore has no public way to set TCP_USER_TIMEOUT.
        client._endpoint.http_session._socket_options.extend(_SOCKET_OPTIONS)
        client.meta.events.register("before-sign.s3.PutObject", _send_small_body_at_once)
        return client

    def put(self, key: str, data: bytes) -> None:
        with self._access(key):
            self._take_tail(key)
            self._extend(key, _Tail(secrets.token_hex(8)), data)
            if len(data) >= SEGMENT_BYTES:  # Without metadata, earlier segments would seem to continue it.
                self._delete_segments(key)

    def append(self, key: str, data: bytes) -> int:
        with self._access(key):
            return self._extend(key, self._take_tail(key) or self._download_tail(key), data)

    def get(self, key: str, *, limit: int | None = None) -> bytes | None:
        return read_up_to(self, key, limit)

    def chunks(self, key: str, *, offset: int = 0, size: int = 65536) -> Iterator[bytes]:
        with self._access(key):
            for segment in self._segments(key):
                skip = max(offset - segment.offset, 0)
                if skip >= segment.size:
                    continue
                name = self._name(key, segment.version, segment.offset)
                response = self._client.get_object(Bucket=self._bucket, Key=name, Range=f"bytes={skip}-")
                with contextlib.closing(response["Body"]) as body:
                    yield from body.iter_chunks(size)
                if _version(response) not in (segment.version, _NO_VERSION):
                    return  # the blob was just replaced, and that object was all of the new one

    def size(self, key: str) -> int | None:
        with self._access(key):
            segments = self._segments(key)
        return segments[-1].offset + segments[-1].size if segments else None

    def keys(self, prefix: str = "") -> Iterator[str]:
        return (key for key, _ in self.sizes(prefix))

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        with self._translated(prefix):
            for name, size in self._list(self._prefix + prefix):
                key = name.removeprefix(self._prefix)
                if key and "/." not in f"/{key}" and not key.endswith("/"):
                    yield key, size

    def map_requests[T](self, request: Callable[[str], T], names: Iterable[str]) -> Iterable[T]:
        """Overlap the calls, because each waits for at least one round trip."""
        waiting = list(names)
        with ThreadPoolExecutor(_THREADS, "blobs") as pool:
            try:
                results = pool.map(request, waiting)
            except RuntimeError:  # No thread could start.
                results = map(request, waiting)
            return list(results)

    def delete(self, key: str) -> bool:
        """Delete a blob, and return whether it existed.

        Its first segment is deleted last, so that an interrupted deletion leaves a blob that is still listed.
        """
        with self._access(key):
            self._take_tail(key)
            existed = self._first_segment(key) is not None
            self._delete_segments(key)
            if existed:
                self._delete_object(self._prefix + key)
        return existed

    def _delete_segments(self, key: str) -> None:
        if segments := sorted((name for name, _ in self._list(f"{self._prefix}{_SEGMENTS}{key}/")), reverse=True):
            for name in (self._index_name(key), *segments):
                self._delete_object(name)

    def _delete_object(self, name: str) -> None:
        """Delete an object if it exists. Unlike S3, Google Cloud Storage reports a missing one."""
        try:
            self._client.delete_object(Bucket=self._bucket, Key=name)
        except ClientError as error:
            if error.response["Error"].get("Code") != "NoSuchKey":
                raise

    def _extend(self, key: str, tail: _Tail, data: bytes) -> int:
        body = tail.data + data
        end = tail.offset + len(body)
        check_size(key, end, self._max_bytes)
        name = self._name(key, tail.version, tail.offset)
        self._client.put_object(Bucket=self._bucket, Key=name, Body=body, Metadata={_VERSION: tail.version})
        if tail.offset and not tail.data:
            # The segment is stored, so an error here must not make the caller append the data again.
            with contextlib.suppress(BotoCoreError, ClientError):
                index = f"{tail.version} {tail.offset}".encode()
                self._client.put_object(Bucket=self._bucket, Key=self._index_name(key), Body=index)
        with self._lock:
            full = len(body) >= SEGMENT_BYTES
            self._tails[key] = _Tail(tail.version, end) if full else _Tail(tail.version, tail.offset, body)
            if len(self._tails) > _CACHED_TAILS:
                del self._tails[next(iter(self._tails))]
        return end

    def _take_tail(self, key: str) -> _Tail | None:
        with self._lock:
            return self._tails.pop(key, None)

    def _download_tail(self, key: str) -> _Tail:
        segments = self._segments(key)
        if not segments:
            return _Tail(secrets.token_hex(8))
        last = segments[-1]
        if last.size >= SEGMENT_BYTES:
            return _Tail(last.version, last.offset + last.size)
        return _Tail(last.version, last.offset, b"".join(self.chunks(key, offset=last.offset)))

    def _first_segment(self, key: str) -> _Segment | None:
        try:
            head = self._client.head_object(Bucket=self._bucket, Key=self._prefix + key)
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
                raise
            # HEAD also answers 404 for a missing bucket, which must not pass for a deleted blob.
            self._client.list_objects_v2(Bucket=self._bucket, Prefix=self._prefix + key, MaxKeys=1)
            return None
        return _Segment(_version(head), 0, head["ContentLength"])

    def _segments(self, key: str) -> list[_Segment]:
        first = self._first_segment(key)
        if first is None:
            return []
        if first.size < SEGMENT_BYTES:
            return [first]
        indexed_version, last_offset = self._read_index(key)  # Read first, because it is written last.
        later = self._list_later_segments(key)
        version = first.version if first.version != _NO_VERSION else indexed_version
        if version is None:  # Release 0.2.0 wrote no index. Segments of several versions fail the check below.
            version = later[0].version if later else _NO_VERSION
        else:
            later = [each for each in later if each.version == version]
        segments = [_Segment(version, 0, first.size), *later]
        has_gap = any(a.offset + a.size != b.offset or a.version != b.version for a, b in pairwise(segments))
        if has_gap or (version == indexed_version and segments[-1].offset < last_offset):
            raise Unavailable(
                f"s3://{self._bucket}/{self._prefix}{key} is incomplete: a segment is missing",
                code="blob_incomplete",
                hint=f"copy {self._prefix}{_SEGMENTS} from the original bucket or a backup",
            )
        return segments

    def _list_later_segments(self, key: str) -> list[_Segment]:
        folder = f"{self._prefix}{_SEGMENTS}{key}/"
        found = ((*name.removeprefix(folder).partition("/"), size) for name, size in sorted(self._list(folder)))
        return [_Segment(version, int(offset), size) for version, _, offset, size in found if offset.isdecimal()]

    def _read_index(self, key: str) -> tuple[str | None, int]:
        try:
            response = self._client.get_object(Bucket=self._bucket, Key=self._index_name(key))
        except ClientError as error:
            if error.response["ResponseMetadata"]["HTTPStatusCode"] != 404:
                raise
            return None, 0
        version, offset = response["Body"].read().decode().split()
        return version, int(offset)

    def _index_name(self, key: str) -> str:
        folder, name = posixpath.split(key)
        return self._prefix + posixpath.join(folder, f".{name}.last")

    def _list(self, prefix: str) -> Iterator[tuple[str, int]]:
        for page in self._client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket, Prefix=prefix):
            yield from ((each["Key"], each["Size"]) for each in page.get("Contents", ()))

    def _folder(self, key: str, version: str) -> str:
        return f"{self._prefix}{_SEGMENTS}{key}/{version}/"

    def _name(self, key: str, version: str, offset: int) -> str:
        return f"{self._folder(key, version)}{offset:012d}" if offset else self._prefix + key

    def _access(self, key: str) -> contextlib.AbstractContextManager[None]:
        check_key(key)
        return self._translated(key)

    @contextlib.contextmanager
    def _translated(self, key: str) -> Generator[None]:
        try:
            yield
        except (BotoCoreError, ClientError, OSError, ValueError) as error:
            if not isinstance(error, BotoConnectionError):
                vars(self).pop("_client", None)  # A new client finds credentials that were added or replaced.
            message = f"cannot access s3://{self._bucket}/{self._prefix}{key}: {error}"
            raise Unavailable(message, code="blobs_unavailable", hint=_HINT) from error


def _send_small_body_at_once(request: Any, **_: object) -> None:
    """Remove the `Expect` header from a small upload, which saves the round trip for `100 Continue`.

    A large upload keeps the header, so that a refusal arrives before the body is sent.
    """
    if (determine_content_length(request.body) or 0) <= _SMALL_BODY_BYTES:
        del request.headers["Expect"]


def _version(response: Any) -> str:
    """Return the version in an object's metadata, or `_NO_VERSION` if another tool uploaded the object.

    The name is compared in lower case, because S3 servers capitalize it differently.
    """
    return next((str(value) for name, value in response["Metadata"].items() if name.lower() == _VERSION), _NO_VERSION)
