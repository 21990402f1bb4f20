"""Each MCP request is answered in its own revision, or refused."""

import mcp_types
import pytest
from mcp.shared.inbound import encode_header_value

from oah.api.schemas.mcp import VERSIONS, Revision, choose_revision
from oah.core.policy.delegation.tools import OFFER_TO_KEY


def choose(header, named=None, method="tools/list"):
    params = {} if named is None else {"_meta": {mcp_types.PROTOCOL_VERSION_META_KEY: named}}
    headers = {} if header is None else {"mcp-protocol-version": header}
    return choose_revision(method, params, headers.items(), server_version="1")


@pytest.mark.parametrize("version", [None, "2024-11-05", *VERSIONS])
def test_only_the_stateless_revision_has_result_types_and_discovery(version):
    revision = choose(version)
    is_stateless = version == "2026-07-28"
    assert ("resultType" in revision.succeed({}).fields["result"]) == is_stateless
    assert ("result" in revision.describe_server("server/discover", {}, OFFER_TO_KEY).fields) == is_stateless
    assert revision.describe_server("ping", {}, OFFER_TO_KEY).status == (404 if is_stateless else 200)


@pytest.mark.parametrize(
    ("header", "named", "code"),
    [
        ("2099-01-01", None, mcp_types.UNSUPPORTED_PROTOCOL_VERSION),
        (None, "\ud800", mcp_types.UNSUPPORTED_PROTOCOL_VERSION),
        (None, ["2026-07-28"], mcp_types.UNSUPPORTED_PROTOCOL_VERSION),
        ("2025-11-25", "2026-07-28", mcp_types.HEADER_MISMATCH),
    ],
)
def test_unknown_or_contradictory_revision_is_refused(header, named, code):
    refusal = choose(header, named)
    assert (refusal.status, refusal.fields["error"]["code"]) == (400, code)


@pytest.mark.parametrize(("wanted", "agreed"), [("2025-03-26", "2025-03-26"), ("2026-07-28", "2025-11-25")])
def test_handshake_agrees_on_a_revision_that_has_one(wanted, agreed):
    reply = choose(wanted, method="initialize").describe_server("initialize", {"protocolVersion": wanted}, OFFER_TO_KEY)
    assert reply.fields["result"]["protocolVersion"] == agreed


@pytest.mark.parametrize("version", ["2025-11-25", "2026-07-28"])
@pytest.mark.parametrize(
    ("method", "name", "headers", "agrees"),
    [
        ("tools/call", "list", [], True),
        ("tools/call", "list", [("mcp-method", "tools/call"), ("mcp-name", "list")], True),
        ("tools/call", "größe", [("mcp-name", encode_header_value("größe"))], True),
        ("tools/call", "list", [("mcp-name", "=?base64?bGlzdA==?=")], True),
        ("tools/call", "list", [("mcp-name", "wait")], False),
        ("tools/call", "list", [("mcp-name", "list"), ("mcp-name", "wait")], False),
        ("tools/call", "list", [("mcp-name", "=?base64?list!?=")], False),
        ("tools/call", None, [("mcp-name", "=?base64?ü?=")], False),
        ("tools/call", "list", [("mcp-method", "tools/list")], False),
        ("initialize", None, [("mcp-method", "ping")], False),
        ("tools/list", None, [("mcp-name", "wait")], True),
    ],
)
def test_routing_headers_may_be_missing_but_not_contradict_the_body(version, method, name, headers, agrees):
    found = choose_revision(method, {"name": name}, [("mcp-protocol-version", version), *headers], server_version="1")
    if agrees:
        assert isinstance(found, Revision)
    else:
        assert (found.status, found.fields["error"]["code"]) == (400, mcp_types.HEADER_MISMATCH)
