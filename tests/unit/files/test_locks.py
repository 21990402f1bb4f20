"""File locks. Two open files exclude each other within one process, as they do between processes."""

import os

import pytest

from oah.files import locks


@pytest.mark.parametrize(
    ("first_shared", "second_shared", "granted"),
    [(True, True, True), (True, False, False), (False, True, False), (False, False, False)],
)
def test_only_shared_locks_coexist(tmp_path, first_shared, second_shared, granted):
    with (tmp_path / "lock").open("w") as first, (tmp_path / "lock").open("w") as second:
        locks.lock(first, shared=first_shared)
        assert locks.try_lock(second, shared=second_shared) is granted


def test_lock_is_released_when_its_block_fails(tmp_path):
    with pytest.raises(ZeroDivisionError), locks.locked(tmp_path / "lock"):
        assert locks.is_locked(tmp_path / "lock")
        raise ZeroDivisionError
    assert not locks.is_locked(tmp_path / "lock")


def test_lock_file_is_held_until_its_descriptor_is_closed(tmp_path):
    descriptor = locks.try_lock_file(tmp_path / "lock")
    assert not os.get_inheritable(descriptor)
    assert locks.try_lock_file(tmp_path / "lock") is None
    os.close(descriptor)
    assert not locks.is_locked(tmp_path / "lock")


def test_locking_keeps_the_content(tmp_path):
    (tmp_path / "lock").write_text("123")
    with locks.locked(tmp_path / "lock"):
        assert (tmp_path / "lock").read_text() == "123"


def test_missing_file_is_not_locked_and_not_created(tmp_path):
    assert not locks.is_locked(tmp_path / "lock")
    assert not (tmp_path / "lock").exists()


def test_taken_directory_raises_without_wait(tmp_path):
    with (
        locks.locked_directory(tmp_path, shared=True),
        locks.locked_directory(tmp_path, shared=True, wait=False),
        pytest.raises(BlockingIOError),
        locks.locked_directory(tmp_path, wait=False),
    ):
        pass
