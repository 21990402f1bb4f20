"""Parse a PostgreSQL URL, and read the password file that it names."""

import re
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import psycopg
from psycopg.conninfo import conninfo_to_dict

from oah.core.parsing.masking import mask_url
from oah.errors import InvalidRequest

_OPTION_HINTS = {"ssl": "write sslmode=require or sslmode=verify-full", "pgbouncer": "remove it: OAH detects a pooler"}


def parse_url(url: str) -> dict[str, Any]:
    """Parse a URL. libpq's own messages are dropped, because they can quote part of the password."""
    invalid = InvalidRequest(
        f"'{mask_url(url)}' is not a valid PostgreSQL URL",
        hint="write postgresql://user:password@host/database with valid options, and percent-encode special characters",
    )
    try:
        info = conninfo_to_dict(url.replace("postgresql+psycopg://", "postgresql://", 1))
    except (psycopg.ProgrammingError, UnicodeError) as error:
        option = re.search(r'invalid URI query parameter: "([\w.-]+)"', str(error))
        if option and not re.search("@|password=", url.partition("?")[2]):
            message = f"{invalid.message}: the option '{option[1]}' is unknown"
            raise InvalidRequest(message, hint=_OPTION_HINTS.get(option[1], "use libpq's parameters")) from None
        raise invalid from None
    # An unencoded @ or / in the password moves part of it into the host, the port or the database name.
    path = url.partition("://")[2].partition("?")[0].partition("/")[2]
    host, port = str(info.get("host") or ""), str(info.get("port") or "")
    if "@" in path or ("@" in host[1:] and not host.startswith("/")) or port.strip("0123456789,"):
        raise invalid
    return info


def split_password_file(url: str) -> tuple[str, Path | None]:
    """Remove OAH's option `password_file`. libpq's `passfile` ignores a mounted Secret, which its group can read."""
    option = re.search(r"(?<=[?&])password_file=([^&@]+)(&|$)", url)
    if option is None:
        return url, None
    return (url[: option.start()] + url[option.end() :]).rstrip("?&"), Path(unquote(option[1]))


def read_password(path: Path) -> str:
    """Read the current password. Raises the driver's `OperationalError`, like any other failure to connect."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").rstrip("\r\n")
    except OSError as error:
        raise psycopg.OperationalError(f"no password supplied: cannot read {path}: {error.strerror}") from error
