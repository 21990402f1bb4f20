"""Whether a database may delete the blobs that it does not know."""

from datetime import UTC, datetime, timedelta, timezone

import pytest

from oah.core.policy.storage.ownership import (
    REGISTRATIONS_ROOT,
    Deployment,
    Ownership,
    Registration,
    decide_ownership,
    is_explained_by_restore,
    is_registration_key,
)

RESTORE = datetime(2026, 1, 2, tzinfo=UTC)
SECOND = timedelta(seconds=1)


@pytest.mark.parametrize(
    ("is_registered", "other_registrations", "stored", "known", "expected"),
    [
        (False, 0, 0, 0, Ownership.SOLE),
        (False, 0, 5, 1, Ownership.SOLE),
        (True, 0, 5, 0, Ownership.SOLE),
        (False, 0, 5, 0, Ownership.FOREIGN),
        (False, 1, 5, 0, Ownership.FOREIGN),
        (False, 1, 0, 0, Ownership.SHARED),
        (True, 1, 5, 5, Ownership.SHARED),
    ],
)
def test_store_belongs_to_a_database_that_marked_it_or_knows_its_content(
    is_registered, other_registrations, stored, known, expected
):
    assert (
        decide_ownership(
            is_registered=is_registered, other_registrations=other_registrations, stored=stored, known=known
        )
        is expected
    )


@pytest.mark.parametrize(
    ("restored_at", "written_at", "expected"),
    [
        (None, [RESTORE], False),
        (RESTORE, [RESTORE - SECOND, RESTORE], True),
        (RESTORE, [RESTORE - SECOND, RESTORE + SECOND], False),
    ],
)
def test_restore_explains_only_blobs_from_before_it(restored_at, written_at, expected):
    assert is_explained_by_restore(restored_at, written_at) is expected


def test_mark_keeps_its_fields():
    registration = Registration(database="oah", seen_at="noon", has_strangers=False)
    assert Registration.decode(registration.encode()) == registration


@pytest.mark.parametrize("data", [b"", b"[]", b'{"database": "oah"}'])
def test_damaged_mark_assumes_sessions_of_another_database(data):
    assert Registration.decode(data) == Registration(has_strangers=True)


def test_marks_name_does_not_depend_on_the_time_zone():
    created_at = RESTORE.astimezone(timezone(timedelta(hours=9)))
    name = Deployment(database="oah", created_at=created_at, restored_at=None).id
    assert name == "20260102T000000.000000"
    assert is_registration_key(REGISTRATIONS_ROOT + name)
    assert not is_registration_key(f"{REGISTRATIONS_ROOT}{name}.tmp")
