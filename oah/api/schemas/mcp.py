"""The revisions of the Model Context Protocol that the API serves, and the messages in which they differ.

Up to 2025-11-25, a client begins with `initialize`. Revision 2026-07-28 has no handshake: each request names its
revision, and `server/discover` describes the server.
"""

import base64
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from oah.core.model.sessions.delegation import SERVER_NAME
from oah.core.policy.delegation.conversations import Conversation
from oah.core.policy.delegation.tools import CONVERSATION, Offer

_VERSION_HEADER = "mcp-protocol-version"
_STATELESS = "2026-07-28"
_WITH_HANDSHAKE = ("2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05")
VERSIONS = (_STATELESS, *_WITH_HANDSHAKE)
_VERSION_KEY = "io.modelcontextprotocol/protocolVersion"
_SERVER_KEY = "io.modelcontextprotocol/serverInfo"
_UNCACHED = {"ttlMs": 0, "cacheScope": "private"}
"""The fields that tell a client not to cache a reply, because the tools depend on the caller's key."""

INVALID_PARAMS = -32602
_METHOD_NOT_FOUND = -32601
_HEADER_MISMATCH = -32020
_UNSUPPORTED_VERSION = -32022


@dataclass(frozen=True, slots=True)
class Reply:
    """The `result` or the `error` of a JSON-RPC response, and its HTTP status."""

    fields: Mapping[str, Any]
    status: int = 200


@dataclass(frozen=True, slots=True)
class Revision:
    """Builds the replies for the revision of one request."""

    is_stateless: bool
    server_version: str

    def succeed(self, result: Mapping[str, Any]) -> Reply:
        """Return a method's result."""
        if self.is_stateless:
            result = {**result, "resultType": "complete", "_meta": {_SERVER_KEY: self._server}}
        return Reply({"result": result})

    def fail(self, code: int, message: str) -> Reply:
        """Return a protocol error. Only the stateless revision also shows it in the HTTP status."""
        status = 404 if code == _METHOD_NOT_FOUND else 400
        return Reply({"error": {"code": code, "message": message}}, status if self.is_stateless else 200)

    def describe_server(self, method: str, params: Mapping[str, Any], offer: Offer) -> Reply:
        """Answer a request about the server or its list of tools. Any other method gets a protocol error."""
        tools = {"tools": [each.describe() for each in offer.tools]}
        server = {"capabilities": {"tools": {}}, "instructions": offer.instructions}
        results: dict[str, Mapping[str, Any]]
        if self.is_stateless:
            results = {
                "server/discover": {**server, **_UNCACHED, "supportedVersions": VERSIONS},
                "tools/list": {**tools, **_UNCACHED},
            }
        else:
            wanted = params.get("protocolVersion")
            agreed = wanted if wanted in _WITH_HANDSHAKE else _WITH_HANDSHAKE[0]
            results = {
                "initialize": {**server, "protocolVersion": agreed, "serverInfo": self._server},
                "ping": {},
                "tools/list": tools,
            }
        return self.succeed(results[method]) if method in results else self.fail(_METHOD_NOT_FOUND, "method not found")

    @property
    def _server(self) -> dict[str, str]:
        return {"name": SERVER_NAME, "version": self.server_version}


def read_conversation(params: Mapping[str, Any]) -> Conversation:
    """Identify the client's conversation to which a tool call belongs.

    Some programs send their thread's ID in `_meta`. With others, the model passes a name as an argument of the call.
    """
    places = ((params.get("_meta"), "threadId"), (params.get("arguments"), CONVERSATION))
    return Conversation.identify(*(fields.get(name) for fields, name in places if isinstance(fields, dict)))


def choose_revision(
    method: str, params: Mapping[str, Any], headers: Collection[tuple[str, str]], *, server_version: str
) -> Revision | Reply:
    """Return a request's revision, or its refusal. A request that names none has the oldest one.

    `headers` are the request's headers, with their names in lower case.
    """
    if contradicting := _find_contradicting_header(method, params, headers):
        message = f"the header {contradicting} contradicts the request's body"
        return Reply({"error": {"code": _HEADER_MISMATCH, "message": message}}, 400)
    header = next((value for name, value in headers if name == _VERSION_HEADER), None)
    if method == "initialize":  # It agrees on a revision itself.
        return Revision(is_stateless=False, server_version=server_version)
    meta = params.get("_meta")
    named = meta.get(_VERSION_KEY) if isinstance(meta, dict) else None
    if None not in (header, named) and header != named:
        message = "the MCP-Protocol-Version header and the request's _meta name different revisions"
        return Reply({"error": {"code": _HEADER_MISMATCH, "message": message}}, 400)
    version = header or named or _WITH_HANDSHAKE[-1]
    if version not in VERSIONS:
        data = {"supported": VERSIONS, "requested": ascii(version)[:80].strip("'")}
        message = f"unsupported protocol version: expected one of {', '.join(VERSIONS)}"
        return Reply({"error": {"code": _UNSUPPORTED_VERSION, "message": message, "data": data}}, 400)
    return Revision(is_stateless=version == _STATELESS, server_version=server_version)


def _find_contradicting_header(
    method: str, params: Mapping[str, Any], headers: Collection[tuple[str, str]]
) -> str | None:
    """Return the name of a header that differs from the body. Gateways route and authorize requests by these headers.

    A missing header is accepted, because clients of earlier revisions send none.
    """
    for name, value in headers:
        if name == "mcp-method" and value != method:
            return "Mcp-Method"
        if name == "mcp-name" and method == "tools/call" and not _names_tool(value, params.get("name")):
            return "Mcp-Name"
    return None


def _names_tool(header: str, tool: object) -> bool:
    """Return whether a header has a tool's name, as plain text or in MCP's Base64 wrapper."""
    wrapped = re.fullmatch(r"=\?base64\?(.*)\?=", header)
    try:
        return tool == (base64.b64decode(wrapped[1], validate=True).decode() if wrapped else header)
    except ValueError:
        return False
