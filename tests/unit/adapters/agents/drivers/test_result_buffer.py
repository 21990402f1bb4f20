"""Test that a result or a recording is either complete or marked where it was cut."""

import json
import re
from pathlib import Path

import pytest

from oah.adapters.agents.drivers.result_buffer import CollectedOutput, ResultBuffer
from oah.adapters.agents.terminal import recording
from oah.adapters.blobs.directory import DirectoryBlobs
from oah.errors import Unavailable

TEXT = "".join(f"{number} é☃\n" for number in range(500))


class FailingBlobs(DirectoryBlobs):
    failures = 0

    def append(self, key: str, data: bytes) -> int:
        if self.failures:
            self.failures -= 1
            raise Unavailable("no space left on device", code="blobs_unavailable")
        return super().append(key, data)


@pytest.fixture
def blobs(tmp_path: Path) -> FailingBlobs:
    return FailingBlobs(tmp_path)


def collect(blobs: DirectoryBlobs, text: str, *, blob_bytes: int = 10**6) -> CollectedOutput:
    buffer = ResultBuffer(blobs, "out", inline_bytes=200, blob_bytes=blob_bytes)
    for start in range(0, len(text), 7):
        buffer.append(text[start : start + 7])
    return buffer.finish()


def assert_gap_is_marked(shortened: str, whole: str) -> None:
    head, size, tail = re.split(r"\n\[\.\.\. about (\d+) bytes left out \.\.\.\]\n", shortened)
    assert head and whole.startswith(head)
    assert tail and whole.endswith(tail)
    assert len((head + tail).encode()) + int(size) == pytest.approx(len(whole.encode()), abs=6)


def test_result_within_the_limit_needs_no_blob(blobs: FailingBlobs) -> None:
    assert collect(blobs, "é" * 100) == CollectedOutput("é" * 100)
    assert list(blobs.keys()) == []


@pytest.mark.parametrize("text", ["é" * 101, "☃" * 134, "x" * 400, TEXT], ids=len)
def test_longer_result_is_stored_whole(blobs: FailingBlobs, text: str) -> None:
    blobs.put("out", b"an earlier turn of the same attempt")
    output = collect(blobs, text)
    assert (output.blob, output.cut, blobs.get("out")) == ("out", False, text.encode())
    assert_gap_is_marked(output.text, text)


@pytest.mark.parametrize(("limit", "failures"), [(1000, 0), (10**6, 1)])
def test_gap_in_the_blob_is_marked(blobs: FailingBlobs, limit: int, failures: int) -> None:
    blobs.failures = failures
    assert collect(blobs, TEXT, blob_bytes=limit).cut
    assert_gap_is_marked(blobs.get("out").decode(), TEXT)


def test_full_disk_leaves_no_blob_that_looks_complete(blobs: FailingBlobs) -> None:
    blobs.failures = 1000
    output = collect(blobs, TEXT)
    assert (output.blob, output.cut, blobs.get("out")) == ("out", True, None)
    assert_gap_is_marked(output.text, TEXT)


def test_recording_catches_up_after_a_slow_upload(blobs: FailingBlobs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recording, "_PENDING_BYTES", 2)
    cast = recording.Recording(blobs, "cast", cols=80, rows=24, title="t", tail_bytes=2)
    for burst in (b"abcde", b"fg", b"hi"):
        for byte in burst:
            cast.feed(bytes([byte]))
        cast.flush()
    events = [json.loads(line)[2] for line in blobs.get("cast").splitlines()[1:]]
    assert events == [*"ab", "cut: 1 bytes left out", *"defghi"]
