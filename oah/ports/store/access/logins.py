"""Port for the console's sign-in codes and browser tokens."""

from datetime import timedelta
from typing import Protocol

from oah.core.model.access.workspace import ApiKey
from oah.core.model.ids import KeyId


class LoginStore(Protocol):
    """Stores codes and tokens by digest. Expiry follows the database's clock."""

    def create_login(self, code_digest: str, key_id: KeyId, lifetime: timedelta) -> None:
        """Store a one-time code, and delete expired codes and tokens."""
        ...

    def redeem_login(self, code_digest: str, token_digest: str, lifetime: timedelta) -> bool:
        """Replace a code with a token. Returns False if the code is unknown, used or expired."""
        ...

    def get_login_key(self, token_digest: str) -> ApiKey | None:
        """Return the key behind an unexpired token, even if the key is revoked."""
        ...

    def delete_login(self, token_digest: str) -> None:
        """Delete a token if it exists."""
        ...

    def create_terminal_login(self, code: str, key_digest: str, lifetime: timedelta, *, limit: int) -> bool:
        """Store a terminal's request for a key. Returns False if `limit` requests are waiting already."""
        ...

    def take_terminal_login(self, code: str) -> str | None:
        """Delete an unexpired request and return the digest of its key. Only one caller can succeed."""
        ...
