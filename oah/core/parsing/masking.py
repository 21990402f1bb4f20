"""Mask credentials before a URL or message is shown.

The URLs that appear in errors are often malformed, so no URL parser is used. If a string can be read in two ways, the
credentials of both readings are masked.
"""

import re
from collections.abc import Iterator

MASK = "***"

_SCHEME = re.compile(r"""[\s'"]*(?:jdbc:)?([a-z][a-z0-9+._-]*)://""", re.IGNORECASE)
_SECRET_NAME = r"[\w.-]{0,40}(?:pass|password|passwd|pwd|secret|token|key|sig|signature|credential|auth)"
# A value extends to the next parameter, because a password may contain an unescaped separator.
_QUERY_SECRET = re.compile(rf"[?&;]{_SECRET_NAME}=(.*?)(?=&[\w.-]+=|\Z)", re.IGNORECASE | re.DOTALL)
_KEYWORD_SECRET = re.compile(
    rf"""(?:^|[\s,'"]){_SECRET_NAME}\s*=\s*((?:'(?:\\.|[^'\\])*')?.*?)(?=(?<!\s)\s+\w+\s*=|\Z)""",
    re.IGNORECASE | re.DOTALL,
)
_PASSWORD_WITHOUT_HOST = re.compile(r"[^\[:/?]*:(?!\d*(?:[/?#,]|\Z))(.+)", re.DOTALL)
_SCHEMES_WITH_USER_NAMES = ("postgres", "ssh")
"""The URL schemes in which a single word before `@` is a user name.

In other schemes, that word is usually a token.
"""

_URL_IN_TEXT = re.compile(r"\b[a-z][a-z0-9+._-]{0,40}://\S+", re.IGNORECASE)
_SECRET_IN_TEXT = re.compile(r"""(password=|\bBearer (?=\S{16})|\boah(?:k_|r\.)(?=\w))(?:'[^']*'|[^\s&'"]+)""")

_TOKEN_PREFIX = re.compile(r"sk-|gh[pousr]_|github_pat_|glpat-|xox[a-z]-|AKIA|AIza|oahk_")
_HEX_TOKEN = re.compile(r"[0-9a-fA-F]{32,}")
_WORD = re.compile(r"[A-Za-z0-9]+")
_SIGNS_OF_CHANCE = tuple(map(re.compile, ("[a-z]", "[A-Z]", "[0-9][A-Za-z]")))


def looks_like_token(name: str) -> bool:
    """Return whether a name is probably a generated credential, and not one that a person has chosen."""
    longest = max(_WORD.findall(name), key=len, default="")
    if _TOKEN_PREFIX.match(name):
        return len(longest) >= 20 or _looks_random(name, min_length=26)
    return _HEX_TOKEN.fullmatch(name) is not None or _looks_random(longest, min_length=32)


def _looks_random(text: str, *, min_length: int) -> bool:
    return len(text) >= min_length and all(each.search(text) for each in _SIGNS_OF_CHANCE)


def mask_url(url: str) -> str:
    """Mask the credentials in a URL or a `keyword=value` connection string, whether or not it is valid."""
    pieces: list[str] = []
    position = 0
    for start, end in sorted(_find_credentials(url)):
        if start > position or not pieces:
            pieces += [url[position:start], MASK]
        position = max(position, end)
    return "".join(pieces) + url[position:]


def mask_text(text: str) -> str:
    """Mask the URL credentials, passwords and API keys in a message.

    This is a safety net for messages from libraries. Use `mask_url` when the URL is known, because the end of a URL
    that contains spaces cannot be found in running text.
    """
    if "://" in text:
        text = _URL_IN_TEXT.sub(lambda url: mask_url(url[0]) if "@" in url[0] or "=" in url[0] else url[0], text)
    return _SECRET_IN_TEXT.sub(rf"\1{MASK}", text)


def _find_credentials(url: str) -> Iterator[tuple[int, int]]:
    for pattern in (_QUERY_SECRET, _KEYWORD_SECRET):
        yield from (match.span(1) for match in pattern.finditer(url))
    scheme = _SCHEME.match(url)
    start = scheme.end() if scheme else 0
    at = url.rfind("@", start)
    if at < 0:
        if scheme and (password := _PASSWORD_WITHOUT_HOST.match(url, start)):
            yield password.span(1)
    elif (colon := url.find(":", start, at)) >= 0:
        yield colon + 1, at
    elif scheme and url[start] != "/" and not scheme[1].lower().startswith(_SCHEMES_WITH_USER_NAMES):
        yield start, at
