"""A repository URL is never an option, a local path or another transport."""

import pytest

from oah.core.parsing.git_url import parse_git_url


@pytest.mark.parametrize(
    "text",
    [
        *("--upload-pack=x", "/srv/repo", "./a:b", "file:///srv/repo", "ext::sh -c x", "git://h.test/a", "h.test"),
        *("ssh://-oProxyCommand=x/a", "git@-x:a", "git@h.test:-a", "https://h.test", "https://h.test/a\n"),
        *("https://h.test/a/../b", "https://h.test/a/%2e%2e/b", "https://h.test/a?b", "https://u:hunter2@h.test/a"),
    ],
)
def test_other_addresses_are_refused_without_being_quoted(text):
    with pytest.raises(ValueError) as error:
        parse_git_url(text)
    assert text not in str(error.value)


@pytest.mark.parametrize(
    ("url", "prefix", "allowed"),
    [
        ("https://H.test:443/team/a.git", "https://h.test/team", True),
        ("https://h.test/team/a", "https://h.test/team/a.git", True),
        ("git@h.test:team/a.git", "ssh://h.test/", True),
        ("https://h.test/a", "https://", True),
        ("https://h.test.other.test/a", "https://h.test", False),
        ("https://h.test:8443/a", "https://h.test", False),
        ("https://h.test/team2/a", "https://h.test/team", False),
        ("http://h.test/a", "https://h.test", False),
    ],
)
def test_prefix_matches_whole_hosts_and_segments(url, prefix, allowed):
    assert parse_git_url(url).is_below([prefix]) is allowed
