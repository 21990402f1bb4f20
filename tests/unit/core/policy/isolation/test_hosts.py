"""Test how host lists are parsed, matched and combined."""

import pytest

from oah.core.parsing.hosts import normalize_hosts
from oah.core.policy.isolation import hosts
from oah.core.policy.isolation.hosts import (
    HostLimits,
    allows,
    expand,
    explain_refused_address,
    find_endpoint,
    require_within,
)
from oah.errors import Forbidden


def test_entries_get_one_normal_form():
    entries = ["Pkg.test.", "pkg.test", "*.Example.test:8443", "127.0.0.1:80", "[::1]:80", "[FD00:0::1]"]
    assert normalize_hosts(entries) == ["pkg.test", "*.example.test:8443", "localhost:80", "[fd00::1]"]


@pytest.mark.parametrize(
    "entry",
    ["", "*", "a.*.test", "*a.test", "https://a.test", "a.test/x", "a.test:0", "a.test:70000", "127.1", "localhost"],
)
def test_malformed_entry_is_refused(entry):
    with pytest.raises(ValueError, match=r"."):
        normalize_hosts([entry])


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("https://a.test", True),
        ("http://A.test./x", True),
        ("https://a.test:22", False),
        ("https://sub.a.test", False),
        ("https://x.y.b.test:8443", True),
        ("https://x.b.test", False),
        ("https://b.test:8443", False),
        ("https://notb.test:8443", False),
        ("https://a.test@other.test", False),
        ("https://other.test?@a.test", False),
        ("https://other.test#@a.test", False),
    ],
)
def test_list_covers_only_its_hosts_and_ports(url, expected):
    assert allows(expand(["a.test", "*.b.test:8443"]), *find_endpoint(url)) is expected


def test_session_can_only_narrow_a_list():
    workspace = ["*.a.test:443", "b.test", "c.test"]
    limits = HostLimits(workspace, workspace)
    assert limits.narrowed(None, ["d.test"]) == limits
    assert limits.narrowed([], []) == HostLimits([], [])
    assert limits.narrowed(["x.a.test", "d.test"], ["c.test:80", "e.test"]) == HostLimits(
        ["x.a.test:443"], ["c.test:80", "x.a.test:443"]
    )
    require_within(["*.x.a.test:443", "b.test:80"], workspace, owner="the workspace")
    with pytest.raises(Forbidden, match=r"do not include x\.a\.test, \*\.test"):
        require_within(["x.a.test", "b.test", "*.test"], workspace, owner="the workspace")


def test_name_may_lead_to_a_private_address_but_not_to_the_worker():
    addresses = ("10.0.0.1", "8.8.8.8", "127.0.0.1", "::ffff:127.0.0.1", "169.254.1.1", "0.0.0.0", "fd00:ec2::254")
    assert [each for each in addresses if not explain_refused_address("a.test", each)] == ["10.0.0.1", "8.8.8.8"]
    assert explain_refused_address("127.0.0.2", "127.0.0.2") is None


@pytest.mark.parametrize(("first", "second"), [(None, ["a.test"]), (["a.test"], None)])
def test_missing_list_restricts_nothing(first, second):
    assert hosts.intersect(first, second) == ["a.test"]
    hosts.require_within(first, second, owner="the workspace")


def test_refusal_lists_the_hosts_that_are_allowed():
    with pytest.raises(Forbidden) as refused:
        hosts.require_within(["b.test"], ["a.test"], owner="the workspace")
    assert (refused.value.code, "a.test" in refused.value.hint) == ("hosts_forbidden", True)


@pytest.mark.parametrize("url", ["ftp://a.test/", "https://*.a.test/"])
def test_url_with_an_unknown_port_or_a_wildcard_has_no_endpoint(url):
    assert hosts.find_endpoint(url) is None
