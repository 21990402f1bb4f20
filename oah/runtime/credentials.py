"""Read and write the addresses and keys that `oah login` stores."""

import json
import os
from dataclasses import asdict, dataclass, field
from pathlib import Path

from oah.core.parsing.text import decode_text
from oah.errors import InvalidRequest
from oah.files.atomic import write_atomic


@dataclass(frozen=True, slots=True)
class Credentials:
    """The address of the last login, and the key for each address. A key is sent only to its own address."""

    url: str | None = None
    keys: dict[str, str] = field(default_factory=dict, repr=False)
    workspaces: dict[str, str] = field(default_factory=dict)
    """The workspace that a sign-in has named, by address."""


def credentials_path() -> Path:
    """Return the file's location, which follows the XDG base directory specification."""
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "oah", "credentials.json")


def load_credentials() -> Credentials:
    """Return the stored logins, which are empty if the file cannot be opened. Raises `InvalidRequest`."""
    path = credentials_path()
    try:
        document = json.loads(decode_text(path.read_bytes(), source=str(path)))
    except OSError:
        return Credentials()
    except ValueError:
        document = None
    match document:
        case {"url": str() | None as url, "keys": dict(keys)} if all(isinstance(key, str) for key in keys.values()):
            workspaces = document.get("workspaces")
            return Credentials(url, keys, workspaces if isinstance(workspaces, dict) else {})
    raise InvalidRequest(f"{path} is damaged", hint="delete it and run `oah login URL` again")


def save_credentials(credentials: Credentials) -> None:
    """Replace the file atomically, with mode 0600."""
    path = credentials_path()
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomic(path, json.dumps(asdict(credentials), indent=2), mode=0o600)
