import errno
import os

import pytest

from oah.files import presence

TESTS = (presence.exists, presence.is_file, presence.is_directory)


@pytest.mark.parametrize(
    ("name", "answers"),
    [("file", "110"), (".", "101"), ("missing", "000"), ("file/below", "000")],
)
def test_answers_are_those_of_pathlib(tmp_path, name, answers):
    (tmp_path / "file").touch()
    assert "".join(str(int(test(tmp_path / name))) for test in TESTS) == answers


@pytest.mark.parametrize("test", TESTS)
def test_failure_is_not_taken_for_absence(tmp_path, monkeypatch, test):
    def fail(*_, **__):
        raise OSError(errno.ESTALE, "Stale file handle")

    with monkeypatch.context() as patch, pytest.raises(OSError, match="Stale"):
        patch.setattr(os, "stat", fail)
        test(tmp_path)
