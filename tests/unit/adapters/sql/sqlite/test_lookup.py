"""Find a project's own sessions without its server."""

import sqlite3
from contextlib import closing

import pytest

from oah.adapters.sql.sqlite.lookup import find_own_work
from oah.errors import Unavailable

SESSION, RUN = "ses_01abcdefghjkmnpqrstvwxyz00", "run_01zyxwvtsrqpnmkjhgfedcba11"


@pytest.mark.parametrize(
    ("name", "is_own"),
    [
        *((each, True) for each in (SESSION, RUN, "ses_01ab", "01ab", "YZ00", "ba11")),
        *((each, False) for each in ("ses_", "z00", "ghjk", "run_01ab", "%", "\udcff123")),
    ],
)
def test_id_may_be_abbreviated_as_on_a_server(tmp_path, name, is_own):
    with closing(sqlite3.connect(tmp_path / "oah.db")) as connection:
        connection.execute(f"CREATE TABLE sessions AS SELECT '{SESSION}' AS id")
        connection.execute(f"CREATE TABLE runs AS SELECT '{RUN}' AS id")
    assert find_own_work(tmp_path / "oah.db", [name]) == (True, is_own)


def test_unreadable_database_is_no_reason_to_use_another_server(tmp_path):
    assert find_own_work(tmp_path / "oah.db", []) == (False, False)
    (tmp_path / "oah.db").write_text("damaged" * 100)
    with pytest.raises(Unavailable, match="cannot read"):
        find_own_work(tmp_path / "oah.db", [])
