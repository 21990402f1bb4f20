"""Atomic replacement of a file."""

import errno
import os
import stat

import pytest

from oah.files.atomic import write_atomic


@pytest.mark.parametrize(("content", "stored"), [("é", b"\xc3\xa9"), (b"\xff", b"\xff"), ("", b"")])
@pytest.mark.parametrize("name", ["file", ".hidden", "x" * 255, "😀" * 63])
def test_replaces_content_and_leaves_no_draft(tmp_path, name, content, stored):
    (tmp_path / name).write_text("old")
    write_atomic(tmp_path / name, content)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {name: stored}


def test_failure_keeps_the_old_content_and_removes_the_draft(tmp_path):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "full")

    (tmp_path / "file").write_text("old")
    with pytest.raises(OSError, match="full"):
        write_atomic(tmp_path / "file", "new", prepare=fail)
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"file": "old"}


def test_draft_is_hidden_and_has_its_mode_from_the_start(tmp_path):
    seen = []

    def look(descriptor):
        seen.extend((each.name[0], stat.S_IMODE(each.stat().st_mode)) for each in tmp_path.iterdir())

    write_atomic(tmp_path / "key", "secret", mode=0o600, prepare=look)
    assert seen == [(".", 0o600)]
    assert stat.S_IMODE((tmp_path / "key").stat().st_mode) == 0o600


def test_link_at_the_target_is_not_followed(tmp_path):
    (tmp_path / "other").write_text("kept")
    (tmp_path / "file").symlink_to("other")
    write_atomic(tmp_path / "file", "new")
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"file": "new", "other": "kept"}


def test_first_writer_wins_without_overwrite(tmp_path):
    write_atomic(tmp_path / "key", "first", overwrite=False)
    with pytest.raises(FileExistsError):
        write_atomic(tmp_path / "key", "second", overwrite=False)
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"key": "first"}


@pytest.mark.parametrize(("options", "flushes"), [({}, [(3, False)]), ({"durable": False}, [])])
def test_content_reaches_the_disk_before_the_rename(tmp_path, monkeypatch, options, flushes):
    seen = []
    monkeypatch.setattr(os, "fsync", lambda file: seen.append((os.fstat(file).st_size, (tmp_path / "file").exists())))
    write_atomic(tmp_path / "file", "new", **options)
    assert seen == flushes
