"""Store the console's sign-in codes and browser tokens."""

from datetime import timedelta

from sqlalchemy import delete, func, insert, select, update

from oah.adapters.sql.columns import MICROSECOND, now, now_plus_us
from oah.adapters.sql.db.rows import KEY_COLUMNS, api_key_from_row
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.schema.runs import api_keys, logins, terminal_logins
from oah.core.model.access.workspace import ApiKey
from oah.core.model.ids import KeyId


class LoginRepository(Repository):
    """Stores the console's sign-in codes and browser tokens. Implements `LoginStore`."""

    def create_login(self, code_digest: str, key_id: KeyId, lifetime: timedelta) -> None:
        expires_at = now_plus_us(lifetime // MICROSECOND)
        with self._database.write() as connection:
            connection.execute(delete(logins).where(logins.c.expires_at <= now()))
            connection.execute(
                insert(logins).values(digest=code_digest, key_id=key_id, redeemed=False, expires_at=expires_at)
            )

    def redeem_login(self, code_digest: str, token_digest: str, lifetime: timedelta) -> bool:
        # One statement replaces the code, so only one caller can succeed.
        statement = (
            update(logins)
            .where(logins.c.digest == code_digest, ~logins.c.redeemed, logins.c.expires_at > now())
            .values(digest=token_digest, redeemed=True, expires_at=now_plus_us(lifetime // MICROSECOND))
        )
        with self._database.write() as connection:
            return connection.execute(statement).rowcount == 1

    def get_login_key(self, token_digest: str) -> ApiKey | None:
        statement = select(*pick_columns(api_keys, KEY_COLUMNS)).where(
            api_keys.c.id == logins.c.key_id,
            logins.c.digest == token_digest,
            logins.c.redeemed,
            logins.c.expires_at > now(),
        )
        with self._database.read() as connection:
            row = connection.execute(statement).first()
        return None if row is None else api_key_from_row(row)

    def delete_login(self, token_digest: str) -> None:
        with self._database.write() as connection:
            connection.execute(delete(logins).where(logins.c.digest == token_digest))

    def create_terminal_login(self, code: str, key_digest: str, lifetime: timedelta, *, limit: int) -> bool:
        expires_at = now_plus_us(lifetime // MICROSECOND)
        with self._database.write() as connection:
            connection.execute(delete(terminal_logins).where(terminal_logins.c.expires_at <= now()))
            if connection.execute(select(func.count()).select_from(terminal_logins)).scalar_one() >= limit:
                return False
            connection.execute(insert(terminal_logins).values(code=code, key_digest=key_digest, expires_at=expires_at))
            return True

    def take_terminal_login(self, code: str) -> str | None:
        c = terminal_logins.c
        statement = delete(terminal_logins).where(c.code == code, c.expires_at > now()).returning(c.key_digest)
        with self._database.write() as connection:
            return connection.execute(statement).scalar_one_or_none()
