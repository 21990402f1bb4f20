"""Create the local admin key on first start and store it in an owner-only file."""

from pathlib import Path

from oah.errors import OahError
from oah.files.atomic import write_atomic
from oah.ports.clock import Clock, Ids
from oah.ports.store.protocol import AccessStore
from oah.services.access import api_keys

ADMIN_KEY_FILENAME = "admin.key"


def ensure_admin_key(store: AccessStore, clock: Clock, ids: Ids, data_dir: Path) -> Path | None:
    """Return the path of a valid `admin.key` file, creating the key if the store has none.

    Returns None if the store has keys but the file is missing or invalid. The data directory must exist. Raises
    `Unavailable`.
    """
    path = data_dir / ADMIN_KEY_FILENAME
    if _contains_valid_key(store, clock, path):
        return path
    if store.list_keys(None):
        return None
    created = api_keys.create_admin(store, ids, name="admin of this machine")
    write_atomic(path, created.secret + "\n", mode=0o600)
    return path


def _contains_valid_key(store: AccessStore, clock: Clock, path: Path) -> bool:
    try:
        secret = path.read_text(encoding="ascii").strip()
    except OSError, UnicodeDecodeError:
        return False
    try:
        api_keys.authenticate(store, clock, secret)
    except OahError as error:
        if error.retryable:
            raise
        return False
    return True
