"""Tests for SSRF protection of outbound URLs and addresses."""

import ipaddress
from ipaddress import IPv4Address, IPv6Address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.policy.isolation import egress
from oah.core.policy.isolation.egress import (
    AddressRange,
    EgressRules,
    get_denial_reason,
    parse_networks,
    parse_target_url,
    validate_target,
)
from oah.errors import InvalidRequest
from tests.support.case_ids import plain_id

STRICT = EgressRules()
INNER = (
    *("127.0.0.1", "127.8.9.1", "10.0.0.1", "172.16.0.1", "172.31.255.255", "192.168.1.1", "169.254.169.254"),
    *("100.64.0.1", "100.127.255.255", "0.0.0.0", "0.1.2.3", "255.255.255.255", "224.0.0.1", "239.1.1.1", "192.0.0.8"),
    *("198.18.0.1", "192.0.2.7", "240.0.0.1", "::", "::1", "fe80::1", "fe80::1%eth0", "fc00::1", "fd12::1", "fec0::1"),
    *("ff02::1", "::ffff:127.0.0.1", "::ffff:10.0.0.1", "::ffff:a9fe:a9fe", "::127.0.0.1", "64:ff9b::7f00:1"),
    *("64:ff9b:1::1", "2002:7f00:1::", "2001::1", "2001:db8::1", "100::1", "4000::1"),
)
OUTER = ("1.1.1.1", "8.8.8.8", "172.32.0.1", "100.128.0.1", "192.169.0.1", "2606:4700::1111", "::ffff:1.1.1.1")


@pytest.mark.parametrize("address", INNER)
def test_internal_addresses_are_rejected(address: str) -> None:
    assert get_denial_reason(address, STRICT)


@pytest.mark.parametrize("address", OUTER)
def test_public_addresses_are_allowed(address: str) -> None:
    assert get_denial_reason(address, STRICT) is None


@given(st.ip_addresses(v=4))
def test_ipv4_embedded_in_ipv6_is_treated_as_ipv4(address: IPv4Address) -> None:
    plain = get_denial_reason(str(address), STRICT) is None
    for dress in ("::ffff:0:0", "64:ff9b::"):
        dressed = IPv6Address(int(IPv6Address(dress)) + int(address))
        assert (get_denial_reason(str(dressed), STRICT) is None) == plain, dressed


@given(st.ip_addresses())
def test_policy_agrees_with_stdlib_private_ranges(address: IPv4Address | IPv6Address) -> None:
    """Use Python's `ipaddress` tables as an independent oracle."""
    if address.is_private or address.is_loopback or address.is_link_local or address.is_multicast:
        assert get_denial_reason(str(address), STRICT), address
    if get_denial_reason(str(address), STRICT) is None:
        assert address.is_global or "::ffff:" in str(address) or str(address).startswith("64:ff9b::")


@given(st.ip_addresses())
def test_looser_rules_never_reject_more(address: IPv4Address | IPv6Address) -> None:
    rules = (
        STRICT,
        EgressRules(allow_private=True),
        EgressRules(allow_private=True, allowed=parse_networks(["0.0.0.0/0", "::/0"])),
    )
    open_ = [get_denial_reason(str(address), each) is None for each in rules]
    assert open_ == sorted(open_)
    kind = egress.classify_address(ipaddress.ip_address(str(address)))
    if kind in (AddressRange.UNSPECIFIED, AddressRange.MULTICAST):
        assert open_ in ([False] * 3, [True] * 3) or int(address) < 2**32  # ::/96 embeds IPv4 addresses


def test_link_local_requires_explicit_allowlist() -> None:
    private = EgressRules(allow_private=True)
    assert get_denial_reason("127.0.0.1", private) is None
    assert get_denial_reason("10.1.1.1", private) is None
    assert get_denial_reason("100.64.0.1", private) is None
    assert get_denial_reason("169.254.169.254", private), "cloud metadata addresses stay blocked"
    named = EgressRules(allowed=parse_networks(["10.1.0.0/16", "fe80::/10"]))
    assert get_denial_reason("10.1.2.3", named) is None
    assert get_denial_reason("::ffff:10.1.2.3", named) is None
    assert get_denial_reason("fe80::9%eth1", named) is None
    assert get_denial_reason("10.2.0.1", named)
    assert get_denial_reason("0.0.0.0", EgressRules(allow_private=True, allowed=parse_networks(["0.0.0.0/0"])))
    with pytest.raises(InvalidRequest):
        parse_networks(["10.0.0.0/99"])


@pytest.mark.parametrize(
    "url",
    [
        *("", "example.org", "ftp://example.org/", "file:///etc/passwd", "http://", "http:///x", "https://a b/"),
        *("http://user@example.org/", "http://user:pw@example.org/", "http://example.org\\@127.0.0.1/", "http://[::1/"),
        *("http://example.org:0/", "http://example.org:65536/", "http://example.org:x/", "http://2130706433/"),
        *("http://0x7f000001/", "http://127.1/", "http://0177.0.0.1/", "http://1.2.3.4.5/", "http://1.2.3.256/"),
        *("http://example.org/#part", "http://exa\nmple.org/", "http://exämple.org/", "http://[fe80::1%25eth0]/"),
        *("http://-x.org/", "http://a..b/", "http://" + "a" * 300 + ".org/", "http://example.org/" + "x" * 2100),
    ],
)
def test_malformed_or_ambiguous_url_is_rejected(url: str) -> None:
    with pytest.raises(InvalidRequest):
        parse_target_url(url)


def test_url_is_parsed_into_components() -> None:
    found = parse_target_url("HTTPS://Hooks.Example.org:8443/a/b?x=1&y=%20")
    assert (found.scheme, found.host, found.port, found.path) == ("https", "hooks.example.org", 8443, "/a/b?x=1&y=%20")
    assert found.authority == "hooks.example.org:8443"
    assert parse_target_url("http://example.org").authority == "example.org"
    assert parse_target_url("https://example.org?x").path == "/?x"
    assert parse_target_url("http://[2606:4700::1111]:8080/").authority == "[2606:4700::1111]:8080"


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST.", "x.localhost", "127.0.0.1", "[::1]", "[::ffff:7f00:1]"])
def test_loopback_url_is_rejected_before_resolution(host: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        validate_target(parse_target_url(f"http://{host}/"), STRICT)
    assert refused.value.code == "address_refused"
    validate_target(parse_target_url(f"http://{host}/"), EgressRules(allow_private=True))


def test_hostname_check_is_deferred_until_resolution() -> None:
    assert validate_target(parse_target_url("http://inner.example.org/"), STRICT) is None


@pytest.mark.parametrize(
    "url",
    [
        *(f"https://a.test/{each}" for each in (" ", "\\", "\n", "é", "x" * egress.MAX_URL_LENGTH)),
        "https://a.test:0",
        f"https://{'a.' * 126}ab",
    ],
    ids=plain_id,
)
def test_unusual_url_is_invalid(url: str) -> None:
    with pytest.raises(InvalidRequest) as refused:
        parse_target_url(url)
    assert refused.value.code == "invalid_url"


@pytest.mark.parametrize(
    "url",
    ["http://a.test:1/", "http://a.test:65535/", f"http://{'a.' * 126}a/", "http://a.test/".ljust(2_048, "x")],
    ids=lambda url: url[-8:],
)
def test_url_at_a_limit_is_valid(url: str) -> None:
    target = parse_target_url(url)
    assert f"http://{target.authority}{target.path}" == url


def test_network_may_be_written_with_a_hosts_address() -> None:
    assert parse_networks([" 10.1.2.3/16"]) == (ipaddress.ip_network("10.1.0.0/16"),)


@pytest.mark.parametrize(("host", "expected"), [("localhost", True), ("::1", True), ("a.test", False), ("::2", False)])
def test_loopback_hosts(host: str, expected: bool) -> None:
    assert egress.is_loopback(host) is expected
