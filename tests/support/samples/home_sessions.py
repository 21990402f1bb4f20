"""Build sessions and commits for the tests of homes and worktrees."""

import os
import subprocess
from datetime import UTC, datetime
from pathlib import Path

from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.home import SessionHome


def git(at: Path, *words: str) -> str:
    env = {
        **{name: value for name, value in os.environ.items() if not name.startswith("GIT_")},
        "GIT_CONFIG_GLOBAL": "/dev/null",
        "GIT_AUTHOR_NAME": "a", "GIT_AUTHOR_EMAIL": "a@b", "GIT_COMMITTER_NAME": "a", "GIT_COMMITTER_EMAIL": "a@b",
    }  # fmt: skip
    done = subprocess.run(["git", *words], cwd=at, env=env, check=True, capture_output=True, text=True)
    return done.stdout.strip()


def commit(at: Path, name: str) -> str:
    (at / name).write_text(name)
    git(at, "add", name)
    git(at, "commit", "-q", "-m", name)
    return git(at, "rev-parse", "HEAD")


def session(home: SessionHome | None = None, cwd: str | None = "/w") -> Session:
    return Session(
        SessionId("ses_1"),
        WorkspaceId("ws_1"),
        Lane("default", "diary"),
        SessionState.OPEN,
        datetime(2030, 1, 1, tzinfo=UTC),
        home=home,
        cwd=cwd,
    )
