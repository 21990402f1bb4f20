"""Which spares a worker keeps, which setup they hold, and which files a new clone shares with a stored one."""

import pytest

from oah.core.policy.fleet.pressure import Usage
from oah.core.policy.storage import spare_directories
from oah.core.policy.storage.checkout_changes import summarize_changes
from oah.core.policy.storage.setup_cache import MAX_AGE
from oah.core.policy.storage.snapshots import needs_disk_space
from oah.core.policy.storage.spare_directories import SetupChoice, SpareKey

OLD, MIDDLE, NEW = (f"setups/r/{key}/{seconds}000-n" for seconds, key in enumerate("abc", 1))
KEYS = [SpareKey("default", f"https://git.test/{number}") for number in range(6)]
FILE, SUBMODULE = ("100644", "100644"), ("160000", "160000")
GIB = 2**30


@pytest.mark.parametrize(
    ("entries", "last", "expected"),
    [
        ([], SetupChoice(), None),
        ([OLD, NEW], SetupChoice(), NEW),
        ([OLD, NEW], SetupChoice(OLD, frozenset({OLD, NEW})), OLD),
        ([OLD, MIDDLE, NEW], SetupChoice(OLD, frozenset({OLD, NEW})), MIDDLE),
        ([MIDDLE, NEW], SetupChoice(OLD, frozenset({OLD, MIDDLE, NEW})), NEW),
        ([OLD], SetupChoice(None, frozenset({OLD})), None),
    ],
)
def test_guess_is_a_new_entry_or_else_the_last_sessions(entries, last, expected):
    assert spare_directories.guess_entry(entries, last, now=10) == expected
    assert spare_directories.guess_entry(entries, last, now=10 + MAX_AGE.total_seconds()) is None


@pytest.mark.parametrize(("entries", "expected"), [([], False), ([OLD], False), ([OLD, NEW], True)])
def test_only_a_later_entry_outdates_a_spare(entries, expected):
    assert spare_directories.is_outdated(SetupChoice(OLD, frozenset({OLD, MIDDLE})), entries) is expected


def test_spares_are_kept_for_a_few_recent_repositories():
    used_at = {key: float(number) for number, key in enumerate(KEYS)}
    assert spare_directories.choose_recent(used_at, now=6) == KEYS[:1:-1]
    assert spare_directories.choose_recent(used_at, now=4 + spare_directories.MAX_IDLE.total_seconds()) == KEYS[5:]


@pytest.mark.parametrize(("served", "expected"), [([], []), ([0, 1, 1], [1]), ([2, 1, 1, 2], [2])])
def test_pod_prepares_the_most_served_repository(served, expected):
    assert spare_directories.choose_most_served([KEYS[each] for each in served]) == [KEYS[each] for each in expected]


def test_spares_take_a_fixed_share_of_the_disk_at_most():
    assert [spare_directories.find_size_limit(100, single_use=each) for each in (False, True)] == [25, 50]


@pytest.mark.parametrize(
    ("usage", "adding", "expected"),
    [
        (Usage(), GIB, True),
        (Usage(disk=0.5, disk_free=5 * GIB), 2 * GIB, True),
        (Usage(disk=0.5, disk_free=5 * GIB), 3 * GIB, False),
        (Usage(disk=0.5, disk_free=0), 1, False),
        (Usage(disk=0.74), 0, False),
        (Usage(disk=0.85, disk_free=100 * GIB), 0, True),
        (Usage(disk=0.87, disk_free=100 * GIB), 0, False),
    ],
)
def test_spares_go_before_any_session_is_evicted(usage, adding, expected):
    assert spare_directories.has_room(usage, pressure=0.95, adding=adding) is expected
    assert not needs_disk_space(usage, pressure=0.95)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("app", False),
        ("application", True),
        ("lib/code", False),
        ("library/code", True),
        (".git/objects/pack/pack-0a.pack", True),
        (".git/modules/lib/objects/pack/pack-0a.idx", True),
        (f".git/lfs/objects/0a/0a/{'0a' * 32}", True),
        (".git/objects/0a/0a", False),
        (".git/packed-refs", False),
    ],
)
def test_file_is_kept_if_git_knows_its_content(path, expected):
    assert summarize_changes({"app": FILE, "lib": SUBMODULE}).keeps(path) is expected


def test_changed_paths_and_those_in_git_are_uncertain():
    uncertain = ["app", "lib/code", ".git/objects/pack/pack-0a.pack"]
    changes = summarize_changes({"app": FILE, "lib": SUBMODULE})
    assert changes.select_uncertain(["application", "library/code", ".gitignore", *uncertain]) == uncertain


@pytest.mark.parametrize("path", [".gitattributes", "docs/.gitattributes", ".gitmodules", ".lfsconfig"])
def test_changed_rules_may_change_any_file(path):
    assert summarize_changes({path: FILE}) is None


@pytest.mark.parametrize(
    ("seed_use", "held", "needed", "is_restored", "outcome"),
    [
        ("used", "a", "a", True, "used"),
        ("used", None, None, False, "used"),
        ("used", "a", "a", False, "checkout_only"),
        ("used", "a", "b", True, "checkout_only"),
        ("used", "a", None, False, "checkout_only"),
        ("outdated", "a", "b", True, "outdated"),
    ],
)
def test_claim_counts_as_used_only_with_its_setup(seed_use, held, needed, is_restored, outcome):
    assert spare_directories.classify_claim(seed_use, held=held, needed=needed, is_restored=is_restored) == outcome
