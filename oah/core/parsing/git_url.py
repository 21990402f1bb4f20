"""Parse the URL of a remote git repository.

The grammar is stricter than git's, so that a URL cannot be an option, a local path or another transport.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass

URL_SCHEMES = ("https://", "http://", "ssh://")
_DEFAULT_PORTS = {"https": "443", "http": "80", "ssh": "22"}
_USER = r"(?P<user>\w[\w.-]*)@"
_HOST = r"(?P<host>[A-Za-z0-9][\w.-]*|\[[0-9A-Fa-f:]+\])"
_PATH = r"(?P<path>(?!-)(?:[\w.~+/-]|%20)*)"
_URL = re.compile(rf"(?P<scheme>https?|ssh)://(?:{_USER})?{_HOST}(?::(?P<port>\d{{1,5}}))?(?:/{_PATH})?", re.ASCII)
_SCP = re.compile(rf"{_USER}{_HOST}:{_PATH}", re.ASCII)


@dataclass(frozen=True, slots=True)
class GitUrl:
    """A repository's address. `origin` is its scheme, host and port, and `path` has no `.git` suffix."""

    origin: str
    host: str
    path: str

    @property
    def is_ssh(self) -> bool:
        """Whether the transport is SSH."""
        return self.origin.startswith("ssh:")

    def is_below(self, prefixes: Iterable[str]) -> bool:
        """Return whether a prefix covers this URL. Hosts and path segments match only as a whole."""
        return any(
            f"{self}/".startswith(
                each if each in URL_SCHEMES else f"{parse_git_url(each, prefix=True)}".rstrip("/") + "/"
            )
            for each in prefixes
        )

    def __str__(self) -> str:
        return f"{self.origin}/{self.path}"


def parse_git_url(text: str, *, prefix: bool = False) -> GitUrl:
    """Parse an HTTP, HTTPS or SSH URL. A `prefix` may lack the path. Raises ValueError, without quoting the text."""
    if re.match(r"https?://[^/]*@", text):
        raise ValueError("the URL must not contain a user or token; store them in a secret, as TOKEN or USER:TOKEN")
    found = _URL.fullmatch(text) or _SCP.fullmatch(text)
    parts = found.groupdict("") if found else {}
    path = parts.get("path", "").strip("/").removesuffix(".git")
    if not found or not (path or prefix) or {".", ".."} & set(parts["path"].split("/")):
        raise ValueError("expected a URL such as https://HOST/TEAM/NAME.git or git@HOST:TEAM/NAME.git")
    scheme, host, port = parts.get("scheme", "ssh"), parts["host"].lower(), parts.get("port", "")
    return GitUrl(f"{scheme}://{host}" + ("" if port in ("", _DEFAULT_PORTS[scheme]) else f":{port}"), host, path)


def name_or_url(text: str) -> dict[str, str]:
    """Expand the short form of a session's repository."""
    return {"url" if ":" in text else "name": text}
