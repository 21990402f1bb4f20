"""Express attachments and MCP servers in the terms of ACP."""

import base64
from collections.abc import Callable, Mapping, Sequence

from oah.core.dialogue.protocol.fields import Json
from oah.core.options import McpServer

_IMAGE_SIGNATURES = {"png": (0, b"\x89PNG"), "jpeg": (0, b"\xff\xd8\xff"), "gif": (0, b"GIF8"), "webp": (8, b"WEBP")}
_MAX_EMBEDDED_TEXT_BYTES = 256 * 1024


def build_file_block(uri: str, data: bytes, capabilities: Json, protect: Callable[[str], str]) -> Json:
    """Embed an image or a short text if the program accepts that. Otherwise, link to the file.

    An embedded text passes through `protect`, which keeps the program from expanding the paths in it.
    """
    for name, (offset, signature) in _IMAGE_SIGNATURES.items():
        if capabilities.get("image") and data.startswith(signature, offset):
            return {"type": "image", "mimeType": f"image/{name}", "data": base64.b64encode(data).decode()}
    if capabilities.get("embeddedContext") and len(data) <= _MAX_EMBEDDED_TEXT_BYTES and b"\0" not in data:
        text = data.decode(errors="replace")
        if text.encode() == data:
            return {"type": "resource", "resource": {"uri": uri, "text": protect(text)}}
    return {"type": "resource_link", "uri": uri, "name": uri.rpartition("/")[2]}


def order_blocks(text: str, files: Sequence[Json], *, is_literal: bool) -> list[Json]:
    """Return a message's blocks. A text whose paths are to be expanded comes last."""
    block: Json = {"type": "text", "text": text}
    return [block, *files] if is_literal else [*files, block]


def list_mcp_servers(servers: Mapping[str, McpServer]) -> list[Json]:
    """Convert servers from the format of `.mcp.json`."""

    def convert(value: object) -> object:
        return [{"name": name, "value": each} for name, each in value.items()] if isinstance(value, dict) else value

    return [
        {"name": name, **{key: convert(value) for key, value in server.items()}} for name, server in servers.items()
    ]
