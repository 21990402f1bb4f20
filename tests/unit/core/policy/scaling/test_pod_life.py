"""The stages of a single-use worker."""

import itertools
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.core.policy.scaling.pod_life import (
    RELEASE_DELAY,
    START_PATIENCE,
    Action,
    Arrival,
    Deleted,
    Disk,
    Idle,
    Leased,
    Step,
    classify_disk,
    decide,
    is_released,
    locate,
    mark_unsaved,
)

NOW = timedelta(0)
HOME = SessionHome(mode=HomeMode.ARCHIVED, host="pod-1", place="here", cwd="/work", snapshot="key")


@pytest.mark.parametrize(
    ("before", "session", "after", "action"),
    [
        ("fresh", Leased(), "serving", None),
        ("serving", Leased(has_children=True), "delegating", None),
        ("delegating", Leased(), "serving", None),
        ("unsaved", Leased(), "serving", None),
        ("spent", Leased(), "spent", None),
        ("spent", Idle(disk=Disk.SAVED, ready_for=NOW), "spent", None),
        ("unsaved", Deleted(), "spent", None),
        ("unsaved", Idle(disk=Disk.SAVED), "serving", None),
        ("unsaved", Idle(disk=Disk.OBSOLETE), "spent", None),
        ("serving", Idle(disk=Disk.OBSOLETE, ready_for=NOW), "spent", None),
        ("serving", Idle(disk=Disk.AHEAD, ready_for=NOW), "unsaved", Action.SAVE),
        ("serving", Idle(disk=Disk.AHEAD, is_accepting=False), "unsaved", Action.SAVE),
        ("serving", Idle(disk=Disk.UNSAVED, ready_for=START_PATIENCE), "unsaved", Action.TAKE),
        ("serving", Idle(disk=Disk.UNSAVED, ready_for=NOW, is_accepting=False), "unsaved", None),
        ("unsaved", Idle(disk=Disk.UNSAVED, released_for=RELEASE_DELAY / 2), "unsaved", Action.TAKE),
        ("unsaved", Idle(disk=Disk.UNSAVED, released_for=RELEASE_DELAY), "unsaved", Action.SAVE_LAST),
        ("unsaved", Idle(disk=Disk.UNSAVED, released_for=RELEASE_DELAY, has_tried_last=True), "spent", Action.DISCARD),
        ("unsaved", Idle(disk=Disk.AHEAD, released_for=RELEASE_DELAY), "unsaved", Action.SAVE),
        ("serving", Idle(disk=Disk.SAVED, has_left=True), "spent", None),
        ("serving", Idle(disk=Disk.SAVED, has_idled_out=True), "spent", None),
        ("serving", Idle(disk=Disk.SAVED, is_accepting=False), "serving", None),
        ("serving", Idle(disk=Disk.SAVED, ready_for=NOW), "serving", Action.TAKE),
        ("serving", Idle(disk=Disk.SAVED, ready_for=NOW, has_idled_out=True), "serving", Action.TAKE),
        ("serving", Idle(disk=Disk.SAVED, ready_for=NOW, is_accepting=False), "spent", None),
        ("serving", Idle(disk=Disk.SAVED, ready_for=START_PATIENCE), "spent", None),
    ],
)
def test_next_step(before, session, after, action):
    assert decide(WorkerUse(before), session) == Step(WorkerUse(after), action)


def test_only_a_release_spends_a_worker_with_the_only_copy():
    flags = (True, False)
    for disk, left, idled, ready, accepting in itertools.product(
        (Disk.AHEAD, Disk.UNSAVED), flags, flags, (None, NOW, START_PATIENCE), flags
    ):
        session = Idle(disk=disk, has_left=left, has_idled_out=idled, ready_for=ready, is_accepting=accepting)
        assert decide(WorkerUse.SERVING, session).use is WorkerUse.UNSAVED, session


@pytest.mark.parametrize(
    ("home", "is_interrupted", "disk"),
    [
        (HOME, False, Disk.SAVED),
        (HOME, True, Disk.AHEAD),
        (replace(HOME, snapshot=None), False, Disk.AHEAD),
        (mark_unsaved(HOME), True, Disk.UNSAVED),
        (replace(HOME, place="there", unsaved=True), True, Disk.OBSOLETE),
        (None, True, Disk.OBSOLETE),
    ],
)
def test_disk_is_compared_with_the_record(home, is_interrupted, disk):
    assert classify_disk(home, "here", is_interrupted=is_interrupted) is disk


THERE = replace(HOME, place="there", generation=3)


@pytest.mark.parametrize(
    ("previous", "now", "is_here"),
    [
        (None, None, True),
        (THERE, THERE, True),
        (THERE, replace(THERE, preferred=False, bound=False), True),
        (None, THERE, False),
        (THERE, replace(THERE, place="elsewhere"), False),
        (THERE, replace(THERE, generation=4), False),
    ],
)
def test_lost_attempt_has_the_current_files_until_another_save_is_recorded(previous, now, is_here):
    assert locate(now, Arrival(previous=previous, here=HOME)) == (HOME if is_here else now)
    assert locate(now, None) == now


def test_marked_session_waits_for_its_disk_with_a_warning():
    home = mark_unsaved(replace(HOME, bound=False))
    assert (home.pinned_location, [each.code for each in home.warnings]) == ("here", ["files_not_saved"])


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ([("session.closed", "person:dev@example.test")], True),
        ([("session.updated", "system"), ("session.closed", "key:key_1")], True),
        ([("session.closed", "local")], True),
        ([("session.closed", "system")], False),
        ([("session.closed", "watch:shop")], False),
        ([("session.closed", "run:run_1")], False),
        ([("session.reopened", "key:key_1"), ("session.closed", "key:key_1")], False),
        ([], False),
    ],
)
def test_only_a_users_own_close_releases_the_files(history, expected):
    assert is_released(history) == expected


def test_mark_starts_a_generation_without_an_archive():
    home = mark_unsaved(replace(HOME, archive="old", generation=4))
    assert (home.archive, home.generation) == (None, 5)
