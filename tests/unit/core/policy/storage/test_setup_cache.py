"""Name, choose and expire the entries of the setup cache."""

import pytest

from oah.core.policy.storage.setup_cache import (
    choose_entry,
    find_expired_entries,
    find_unsaved_effect,
    has_moved,
    list_untouched,
    name_entry,
    name_key,
)

WEEK = 7 * 24 * 3600


def entry(now, url="a", conditions=None):
    return name_entry(name_key("default", url, conditions), now=now, nonce="n")


def test_workspaces_share_no_key():
    assert name_key("one", "a", {}) != name_key("two", "a", {})


def test_newest_entry_is_used_for_a_week():
    entries = [entry(10.002), entry(9), entry(10.001)]
    assert (choose_entry(entries, now=WEEK), choose_entry(entries, now=WEEK + 11)) == (entries[0], None)


def test_each_repository_keeps_its_ten_newest_entries_for_a_week():
    busy = [entry(100 + number, conditions=number) for number in range(11)]
    assert find_expired_entries([*busy, entry(1, "b"), entry(50, "b")], now=WEEK + 10) == {busy[0], entry(1, "b")}


def test_untouched_directory_is_omitted_as_a_whole():
    paths = ["docs", "docs/a", "lib", "lib/code", "lib/new", "lib/new/file"]
    assert list_untouched(paths, ["lib/new", "lib/new/file"]) == ("docs", "lib/code")


def test_key_does_not_depend_on_the_order_of_the_conditions():
    assert name_key("one", "a", {"x": 1, "y": 2}) == name_key("one", "a", {"y": 2, "x": 1})


def test_entry_expires_exactly_a_week_after_its_save():
    saved = name_entry(name_key("default", "a", None), now=1_000_000, nonce="n-1")
    before, after = 1_000_000 + WEEK - 1, 1_000_000 + WEEK
    assert (choose_entry([saved], now=before), choose_entry([saved], now=after)) == (saved, None)
    assert (find_expired_entries([saved], now=before), find_expired_entries([saved], now=after)) == (set(), {saved})


def test_entry_with_another_kind_of_name_is_expired():
    assert find_expired_entries(["setups/a/b/other"], now=WEEK) == {"setups/a/b/other"}


def test_parents_of_a_deeply_nested_file_stay():
    assert list_untouched(["a", "a/b", "a/b/c", "a/b/d", "e"], ["a/b/c"]) == ("a/b/d", "e")


@pytest.mark.parametrize(
    ("current", "moved"),
    [
        ({"refs/heads/main": "a", "refs/tags/v1": "a"}, False),
        ({"refs/heads/main": "b", "refs/tags/v1": "a"}, True),
        ({"refs/heads/main": "a", "refs/tags/v1": "b"}, True),
        ({"refs/heads/main": "a", "refs/tags/v1": "a", "refs/tags/v2": "b"}, True),
        ({"refs/heads/main": "a", "refs/tags/v1": "a", "refs/heads/other": "b"}, False),
        ({}, False),
    ],
)
def test_moved_branch_or_changed_tag_outdates_a_setup_that_read_it(current, moved):
    assert has_moved({"refs/heads/main": "a", "refs/tags/v1": "a"}, current) is moved


@pytest.mark.parametrize(
    ("added", "rewritten", "settings", "named"),
    [
        (["node_modules", ".git/hooks/pre-commit", ".git/info", ".git/FETCH_HEAD", ".git/oah-command"], [], [], None),
        ([".git/git-crypt", ".git/git-crypt/keys"], [], [], ".git/git-crypt,"),
        ([], ["a.key"], ["core.hookspath", "filter.lfs.clean"], None),
        ([], [".git/index"], ["filter.strip.clean"], None),
        ([], [".git/index", "b.key", "a.key"], ["filter.crypt.smudge"], " a.key "),
    ],
)
def test_setup_is_not_cached_if_its_result_would_lack_a_key_or_decrypted_files(added, rewritten, settings, named):
    reason = find_unsaved_effect(added, rewritten, settings)
    assert named in reason if named else reason is None
