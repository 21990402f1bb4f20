"""Find the credentials inside a larger secret, such as a connection string or a JSON key file.

Programs parse such a value and print its fields alone, where a search for the whole value finds nothing.
"""

import re

_URL_PASSWORD = re.compile(r"://[^\s/:@]*:([^\s/]+)@")
_PERCENT_ESCAPES = re.compile(r"(?:%[0-9A-Fa-f]{2})+")
_USER_AND_TOKEN = re.compile(r"\A(?:[\w.@+-]+:|(?:Bearer|Basic|token) )([^\s/]+)\s*\Z")
_FIELD = re.compile(
    r"""(?:pass|passwd|password|passphrase|pwd|secret|token|(?:access|account|api|private|secret)[_-]?key)
    ["']?[ \t]*[:=][ \t]*(?:"([^"\n]+)"|'([^'\n]+)'|([^\s&;,"']+))""",
    re.IGNORECASE | re.VERBOSE,
)
_NETRC_PASSWORD = re.compile(r"(?<!\S)login\s+\S+\s+password\s+(\S+)")
_PATTERNS = (_URL_PASSWORD, _USER_AND_TOKEN, _FIELD, _NETRC_PASSWORD)
_ORDINARY = re.compile(r"[A-Za-z][a-z_.-]{0,14}|[A-Z_]{1,15}|-----BEGIN|(?:/|\$\{|https?://).*")
"""Matches the values that are too ordinary to mask: words, paths and placeholders.

Masking the password `postgres` would flag every patch that names the database.
"""


def find_embedded_secrets(value: str) -> set[str]:
    """Return the passwords of URLs, the token after a user or scheme, and the fields that are named like secrets."""
    matches = (match for pattern in _PATTERNS for match in pattern.finditer(value))
    parts = {part for match in matches for part in match.groups() if part}
    return {part for part in parts | set(map(_decode_url, parts)) if not _ORDINARY.fullmatch(part)}


def _decode_url(text: str) -> str:
    return _PERCENT_ESCAPES.sub(lambda run: bytes.fromhex(run[0].replace("%", "")).decode(errors="replace"), text)
