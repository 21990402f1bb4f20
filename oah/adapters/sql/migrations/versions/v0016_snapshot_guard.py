"""Keep a session's snapshot when a release up to 0.2.0 unbinds the session from a lost host.

Those releases drop the fields that they do not know, and would then start the session without its files. The trigger
stores what `SessionHome.to_dict` would, which makes them fail the run instead.
"""

from __future__ import annotations

from alembic import op

revision = "0016"
down_revision = "0015"
branch_labels = None
depends_on = None

_POSTGRESQL = (
    """
    CREATE OR REPLACE FUNCTION oah_keep_snapshot() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        UPDATE sessions SET home = OLD.home || jsonb_build_object('bound', false, 'archive', OLD.home -> 'snapshot')
        WHERE id = NEW.id;
        RETURN NULL;
    END $$
    """,
    """
    CREATE TRIGGER oah_keep_snapshot AFTER UPDATE OF home ON sessions FOR EACH ROW
    WHEN (NEW.home ->> 'bound' = 'false' AND OLD.home ->> 'bound' = 'true' AND OLD.home ->> 'mode' = 'archived'
        AND NEW.home ->> 'snapshot' IS NULL AND OLD.home ->> 'snapshot' IS NOT NULL)
    EXECUTE FUNCTION oah_keep_snapshot()
    """,
)
_SQLITE = (
    """
    CREATE TRIGGER oah_keep_snapshot AFTER UPDATE OF home ON sessions
    WHEN json_valid(OLD.home) AND json_valid(NEW.home)
        AND NOT json_extract(NEW.home, '$.bound') AND json_extract(OLD.home, '$.bound')
        AND json_extract(OLD.home, '$.mode') = 'archived'
        AND json_extract(NEW.home, '$.snapshot') IS NULL AND json_extract(OLD.home, '$.snapshot') IS NOT NULL
    BEGIN
        UPDATE sessions
        SET home = json_set(OLD.home, '$.bound', json('false'), '$.archive', json_extract(OLD.home, '$.snapshot'))
        WHERE id = NEW.id;
    END
    """,
)


def upgrade() -> None:
    """Add the trigger."""
    for statement in _POSTGRESQL if op.get_context().dialect.name == "postgresql" else _SQLITE:
        op.execute(statement)
