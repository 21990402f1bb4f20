"""Name, choose and expire the entries of the setup cache."""

from oah.core.policy.storage.setup_cache import choose_entry, find_expired_entries, list_untouched, name_entry, name_key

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
