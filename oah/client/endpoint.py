"""Determine the API's URL and key from arguments, the environment, a running `oah up` and the stored login."""

import ipaddress
import os
from pathlib import Path

import httpx

from oah.core.parsing.masking import mask_url
from oah.core.parsing.text import decode_text
from oah.core.parsing.values import unquote
from oah.errors import InvalidRequest
from oah.runtime.credentials import load_credentials
from oah.runtime.run_variables import read_run_variables
from oah.runtime.running_stack import find_data_dir, read_published_settings

DEFAULT_URL = "http://127.0.0.1:8787"


def resolve_endpoint(url: str | None, key: str | Path | None) -> tuple[str, str | None]:
    """Return the URL and key to use, or raise `InvalidRequest` without revealing a credential."""
    configured = _read_variable("OAH_API_URL").rstrip("/")
    base = _validate_url(unquote(url or configured or _default_url()).rstrip("/"))
    if key is None and configured in ("", base):  # Never send one server's key to another.
        key = _read_variable("OAH_API_KEY") or None
    if key is None and url is None:
        key = _read_variable("OAH_RUN_KEY") or load_credentials().keys.get(base) or _find_admin_key(base)
    elif key is None:
        key = load_credentials().keys.get(base)
    secret = unquote(read_text(key or ""))
    if not (secret.isascii() and secret.isprintable()):
        raise InvalidRequest("the API key contains a line break or a non-ASCII character", hint="copy the key again")
    return base, secret or None


def is_loopback(url: str) -> bool:
    """Return whether the URL refers to this machine."""
    host = httpx.URL(url).host.rstrip(".")
    try:
        address = ipaddress.ip_address(host.removeprefix("::ffff:"))
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")
    return address.is_loopback or address.is_unspecified


def read_text(value: str | Path) -> str:
    """Return a string unchanged, or the text of a file."""
    return decode_text(value.read_bytes(), source=str(value)) if isinstance(value, Path) else value


def _default_url() -> str:
    return read_published_settings(_data_dir()).get("api_url") or load_credentials().url or DEFAULT_URL


def _data_dir() -> Path:
    return Path(_read_variable("OAH_DATA_DIR") or find_data_dir()).expanduser()


def _read_variable(name: str) -> str:
    return unquote(os.environ.get(name) or read_run_variables(os.environ).get(name, ""))


def _find_admin_key(url: str) -> Path | None:
    path = _data_dir() / "admin.key"
    return path if is_loopback(url) and os.access(path, os.R_OK) else None


def _validate_url(url: str) -> str:
    try:
        parsed = httpx.URL(url)
    except httpx.InvalidURL, ValueError:
        parsed = httpx.URL()
    if parsed.scheme not in ("http", "https") or not parsed.host or (parsed.port or 0) > 65535:
        raise InvalidRequest(f"invalid API URL {mask_url(url)!r}", hint=f"expected a URL such as {DEFAULT_URL}")
    return url
