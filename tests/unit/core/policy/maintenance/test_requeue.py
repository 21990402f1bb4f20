"""Which files a manually requeued run starts from."""

from types import SimpleNamespace

import pytest

from oah.core.policy.maintenance.requeue import describe_current_files, describe_original_files, find_predecessor
from oah.errors import Conflict
from tests.support.samples.run_values import at, run_value

UNKNOWN = "snapshot_unavailable"
REQUEUED = {"manual_requeue_count": 1}


def other(run_id, ended, *, created=0, attempt=1, **fields):
    return run_value(run_id, attempt=attempt, created_at=at(created), ended_at=ended and at(ended), **fields)


@pytest.mark.parametrize(
    ("fields", "others", "forked_from", "expected"),
    [
        ({}, [], None, None),
        ({}, [], "ses_0", UNKNOWN),
        ({"position": 2}, [], None, UNKNOWN),
        ({"position": 2, "recovery": REQUEUED}, [], None, None),
        ({"position": 3}, [other("b", 5), other("a", 10, created=10), other("c", 11)], None, "a"),
        ({"position": 2}, [other("a", 5), other("run_1", 9), other("never", 8, attempt=0)], "ses_0", "a"),
        ({"position": 3}, [other("a", 5), other("b", 20, recovery=REQUEUED)], None, UNKNOWN),
        ({"position": 3}, [other("a", 5), other("b", None, recovery=REQUEUED)], None, UNKNOWN),
        ({"position": 2}, [other("a", 5), other("later", 20, created=11, recovery=REQUEUED)], None, "a"),
    ],
)
def test_predecessor_is_the_last_run_that_ended_before_the_first_start(fields, others, forked_from, expected):
    session = SimpleNamespace(home=forked_from and SimpleNamespace(forked_from=forked_from))
    try:
        found = find_predecessor(run_value(**fields), at(10), session, others)
    except Conflict as error:
        found = error.code
    assert found == expected


@pytest.mark.parametrize(("attempt", "cwd"), [(0, None), (1, None), (0, "/src"), (1, "/src")])
def test_description_names_the_place_and_warns_of_an_earlier_attempt(attempt, cwd):
    text = describe_current_files(run_value(attempt=attempt), SimpleNamespace(cwd=cwd))
    assert ("/src" in text, "session" in text, "earlier attempt" in text) == (bool(cwd), not cwd, bool(attempt))


def test_description_of_original_files_names_their_run():
    assert "run_7" in describe_original_files("run_7") and "None" not in describe_original_files(None)
