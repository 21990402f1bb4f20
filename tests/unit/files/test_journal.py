"""A step of the journal happens completely or not at all, and loses no byte and no mode."""

import errno
import os
import signal
import stat
import subprocess
import sys
from contextlib import contextmanager, suppress
from itertools import count

import pytest

from oah.files import journal

OLD = {
    "private": (0o600, "mine"),
    "script": (0o640, "run"),
    "gone": (0o444, "bye"),
    "link": "private",
    "folder": 0o750,
    "folder/only": (0o644, "inside"),
    "file": (0o644, "flat"),
    "other": (0o644, "untouched"),
}
SOURCE = {
    "private": (0o644, "merged"),
    "script": (0o755, "run"),
    "link": "script",
    "folder": (0o644, "now a file"),
    "file": 0o755,
    "file/deep": (0o644, "now a folder"),
}
WRITTEN = {"private": False, "script": True, "link": False, "folder": True, "file/deep": True}
NEW = SOURCE | {"private": (0o600, "merged"), "script": (0o750, "run"), "other": OLD["other"]}
WRITES = ("rename", "link", "symlink", "unlink", "mkdir", "rmdir", "open", "fsync", "utime")


class Killed(BaseException):
    pass


class Place:
    def __init__(self, root):
        self.top, self.journal, self.source = root / "top", root / "git" / "journal", root / "source"
        create(self.top, OLD)
        create(self.source, SOURCE)

    def replace(self, label="ses"):
        stamps = journal.inspect(str(self.top), [*WRITTEN, "gone", "folder/only", "file"])
        _, name = journal.read_notes(str(self.journal), label)
        journal.replace(str(self.top), str(self.journal), name, b"note", str(self.source), stamps, WRITTEN)

    def recover(self):
        return journal.recover(str(self.top), str(self.journal))

    def undo(self, label=None):
        return journal.undo(str(self.top), str(self.journal), label)

    def read(self):
        """Return the files, and whether the journal has recorded the step."""
        return read(self.top), bool(journal.read_notes(str(self.journal), "ses")[0])


def create(root, files):
    root.mkdir(parents=True)
    for name, value in files.items():
        if isinstance(value, str):
            (root / name).symlink_to(value)
            continue
        _ = (root / name).mkdir() if isinstance(value, int) else (root / name).write_text(value[1])
        (root / name).chmod(value if isinstance(value, int) else value[0])


def read(root):
    def describe(path):
        mode = stat.S_IMODE(path.lstat().st_mode)
        return os.readlink(path) if path.is_symlink() else mode if path.is_dir() else (mode, path.read_text())

    return {str(path.relative_to(root)): describe(path) for path in root.rglob("*")}


@pytest.fixture(autouse=True)
def _usual_umask():
    previous = os.umask(0o022)
    yield
    os.umask(previous)


@pytest.fixture
def place(tmp_path):
    return Place(tmp_path)


@contextmanager
def fail_at(number, *, kills, can_link=True):
    """Make one system call fail. After a kill, no later call has an effect. Yields the calls that failed."""
    calls, failed = count(), []

    def wrap(name, original):
        def call(*arguments, **options):
            if next(calls) == number or (kills and failed):
                failed.append(name)
                raise Killed if kills else OSError(errno.ENOSPC, "No space left on device")
            if name == "link" and not can_link:
                raise OSError(errno.EXDEV, "Invalid cross-device link")
            return original(*arguments, **options)

        return call

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        for name in WRITES:
            patch.setattr(os, name, wrap(name, getattr(os, name)))
        yield failed


def test_files_keep_their_modes_and_have_private_copies(place):
    place.replace()
    assert place.read() == (NEW, True)
    assert stat.S_IMODE(place.journal.stat().st_mode) == 0o700
    assert read(place.journal / "000001-ses/files")["private"] == OLD["private"]
    assert place.undo()[::2] == ("000001-ses", [])
    assert place.read() == (OLD, False)


@pytest.mark.parametrize("can_link", [True, False], ids=["one-disk", "two-disks"])
def test_error_at_any_write_restores_everything(tmp_path, can_link):
    refusals = 0
    for number in count():
        place, expected = Place(tmp_path / str(number)), (NEW, True)
        with fail_at(number, kills=False, can_link=can_link) as failed:
            try:
                place.replace()
            except OSError:
                expected = (OLD, False)
                refusals += 1
        assert place.read() == expected, failed
        if not failed:
            break
    assert refusals > 30


@pytest.mark.parametrize("can_link", [True, False], ids=["one-disk", "two-disks"])
def test_kill_at_any_write_is_rolled_back_by_the_next_call(tmp_path, can_link):
    halfway = 0
    for number in count():
        place = Place(tmp_path / str(number))
        with fail_at(number, kills=True, can_link=can_link) as failed:
            place.replace()
        halfway += read(place.top) not in (OLD, NEW)
        assert place.recover() == ([], "")
        assert place.read() in [(OLD, False), (NEW, True)]
        if not failed:
            break
    assert halfway > 10


def test_kill_at_any_write_of_a_restoration_is_finished_by_the_next_call(tmp_path):
    for number in count():
        place = Place(tmp_path / str(number))
        place.replace()
        with fail_at(number, kills=True) as failed:
            place.undo()
        assert place.recover() == ([], "")
        assert place.read() in [(OLD, False), (NEW, True)]
        if not failed:
            break
    assert place.read() == (OLD, False)


def test_recovery_keeps_a_newer_edit_and_its_copy(place):
    place.replace()
    (place.journal / "000001-ses").rename(place.journal / "pending")
    (place.top / "private").write_text("newer")
    edited, copies = place.recover()
    assert (edited, place.read()) == (["private"], (OLD | {"private": (0o600, "newer")}, False))
    assert read(place.top / copies)["private"] == OLD["private"]


def test_undo_changes_nothing_if_a_file_has_a_newer_edit(place):
    place.replace()
    (place.top / "file/deep").write_text("newer")
    assert place.undo()[2] == ["file/deep"]
    assert place.read() == (NEW | {"file/deep": (0o644, "newer")}, True)
    assert place.undo("another") == ("", {}, [])


@pytest.mark.parametrize("name", ["private", "folder/unknown"])
def test_file_that_changed_since_it_was_read_stops_the_step(place, name):
    stamps = journal.inspect(str(place.top), [*WRITTEN, "gone", "folder/only", "file"])
    (place.top / name).write_text("a newer edit")
    before = place.read()
    with pytest.raises(OSError, match=name):
        journal.replace(str(place.top), str(place.journal), "1-ses", b"", str(place.source), stamps, WRITTEN)
    assert place.read() == before


def test_manifest_cannot_name_a_file_outside_the_directory(place):
    place.replace()
    entry = (place.journal / "000001-ses").rename(place.journal / "pending")
    (entry / "manifest").write_text((entry / "manifest").read_text().replace('"gone"', '"../outside"'))
    with pytest.raises(OSError, match="outside the working tree"):
        place.recover()


def test_only_the_latest_steps_keep_their_copies(place):
    top, directory = str(place.top), str(place.journal)
    for _ in range(journal.KEPT_COPIES + 2):
        name, stamps = journal.read_notes(directory, "ses")[1], journal.inspect(top, ["private"])
        journal.replace(top, directory, name, b"note", str(place.source), stamps, {"private": False})
    assert len(journal.read_notes(directory, "ses")[0]) == journal.KEPT_COPIES + 2
    assert len([*place.journal.glob("*/files")]) == journal.KEPT_COPIES


SIGNAL_AT_A_WRITE = """
import os, sys
from oah.files import journal

top, directory, source, number = sys.argv[1:]
unlink = os.unlink
os.unlink = lambda path: (unlink(path), os.kill(os.getpid(), int(number)))
stamps = journal.inspect(top, ["gone", "private"])
journal.replace(top, directory, "1-ses", b"", source, stamps, {"private": False})
"""


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL], ids=lambda each: each.name)
def test_signal_ends_the_process_after_the_files_are_restored(place, number):
    arguments = (place.top, place.journal, place.source, str(int(number)))
    done = subprocess.run([sys.executable, "-c", SIGNAL_AT_A_WRITE, *arguments], capture_output=True, check=False)
    assert done.returncode
    assert (read(place.top) == OLD) == (number != signal.SIGKILL)
    place.recover()
    assert place.read() == (OLD, False)
