"""Decide what a snapshot leaves out, and which blobs may be deleted."""

from datetime import timedelta

import pytest

from oah.core.model.storage.artifact import pack_name, snapshot_name
from oah.core.policy.fleet.pressure import Usage
from oah.core.policy.storage import snapshots

WINDOW = timedelta(seconds=100)
AMPLE = 10 * 1024**3


def snapshot(generation, *, checkpoint=False):
    """Name a snapshot that was taken 10 seconds after the previous one."""
    return f"homes/s/{snapshot_name(generation, generation * 10, b'', checkpoint=checkpoint)}"


def checkpoint(generation):
    return snapshot(generation, checkpoint=True)


def pack(generation):
    return f"homes/s/{pack_name(generation, 'n')}"


@pytest.mark.parametrize(
    ("path", "is_directory", "expected"),
    [
        ("a/b/node_modules", True, "a/b/node_modules"),
        ("node_modules", False, None),
        ("target", True, "target"),
        ("a/target", True, None),
        (".git/refs/heads/.cache", True, None),
        ("a/env/pyvenv.cfg", False, "a/env"),
        ("pyvenv.cfg", False, None),
        ("a/file", False, None),
    ],
)
def test_name_or_marker_identifies_a_rebuildable_directory(path, is_directory, expected):
    assert snapshots.rebuildable_directory(path, is_directory=is_directory) == expected


def test_only_a_common_name_may_hold_work():
    assert (snapshots.may_contain_work("build"), snapshots.may_contain_work("node_modules")) == (True, False)


@pytest.mark.parametrize(
    ("excess", "expected"), [(0, []), (1, ["b"]), (50, ["b"]), (51, ["b", "a"]), (60, ["b", "a"]), (61, None)]
)
def test_largest_directories_are_left_out_first_and_nested_ones_count_once(excess, expected):
    assert snapshots.choose_omissions({"a": 10, "b": 50, "b/c": 40}, excess=excess) == expected


@pytest.mark.parametrize(
    ("last", "settled", "now", "expired"),
    [(8, 8, 119, []), (8, 8, 120, [1]), (9, 9, 120, []), (9, 9, 130, [1, 2]), (9, 3, 999, [1, 2])],
)
def test_snapshot_expires_a_window_after_its_replacement(last, settled, now, expired):
    keys = [pack(1), checkpoint(1), *map(snapshot, range(last, 0, -1))]
    found = snapshots.find_expired_snapshots(keys, snapshot(settled), now=now, window=WINDOW)
    assert found == [snapshot(each) for each in expired]


@pytest.mark.parametrize(
    ("now", "window", "replaced"), [(119, WINDOW, [1, 3, 4]), (120, WINDOW, [1, 2, 3, 4]), (999, None, [1, 3, 4])]
)
def test_last_checkpoint_of_another_host_is_kept_for_a_window(now, window, replaced):
    places = {checkpoint(2): "there", checkpoint(1): "there", checkpoint(3): "here", checkpoint(4): None}
    found = snapshots.find_replaced_checkpoints(places, here="here", now=now, window=window)
    assert found == [checkpoint(each) for each in replaced]


@pytest.mark.parametrize(
    ("replaced", "related"),
    [
        ([], []),
        ([checkpoint(4)], [pack(3), checkpoint(3), snapshot(4)]),
        ([checkpoint(1)], [pack(1), snapshot(2), pack(3), checkpoint(3), checkpoint(4), snapshot(4)]),
    ],
)
def test_only_blobs_since_the_previous_snapshot_are_related_to_a_checkpoint(replaced, related):
    keys = [pack(1), checkpoint(1), snapshot(2), pack(3), checkpoint(3), checkpoint(4), snapshot(4), "homes/s/5.tar"]
    assert snapshots.find_related_blobs(keys, replaced) == related


def test_garbage_excludes_snapshots_and_packs_that_are_used_or_newer():
    keys = [snapshot(1), pack(1), pack(2), pack(3), "homes/s/1.tar"]
    assert snapshots.find_garbage(keys, {pack(1)}, snapshot(2)) == [pack(2), "homes/s/1.tar"]


@pytest.mark.parametrize(
    ("usage", "pressure", "expected"),
    [
        (Usage(), 0.5, False),
        (Usage(disk=0.39), 0.5, False),
        (Usage(disk=0.4), 0.5, True),
        (Usage(disk=0.79), 0, False),
        (Usage(disk=0.8, disk_free=AMPLE - 1), 0, True),
        (Usage(disk=0.949, disk_free=AMPLE), 0, False),
        (Usage(disk=0.95, disk_free=AMPLE), 0, True),
    ],
)
def test_eviction_starts_before_runs_stop_and_later_on_a_large_disk(usage, pressure, expected):
    assert snapshots.needs_disk_space(usage, pressure=pressure) is expected
