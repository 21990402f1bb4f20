"""Compare a session's checkout with `git clone`, on a local Gitea. Needs root, like the system tests."""

import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from oah.adapters.git.checkouts import GitCheckouts
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.repositories.repository import GitRepository
from tests.support.samples.git_repos import git
from tests.support.servers.gitea import gitea_server

COMMITS, FILES, FILES_PER_COMMIT, FILE_BYTES, ROUNDS = 1000, 1000, 10, 9000, 5


def history() -> bytes:
    """Return a `git fast-import` stream that packs to about 100 MB."""
    generator, parts = random.Random(1), []
    for number in range(COMMITS):
        parts.append(b"commit refs/heads/history\ncommitter Test <test@example.org> %d +0000\ndata 0\n" % number)
        for file in generator.sample(range(FILES), FILES_PER_COMMIT):
            text = generator.randbytes(FILE_BYTES).hex("\n", 40).encode()
            parts.append(b"M 100644 inline src/%d/%d.txt\ndata %d\n%b\n" % (file % 30, file, len(text), text))
    return b"".join(parts)


def seconds(action: Callable[[], object]) -> float:
    started = time.perf_counter()
    action()
    return time.perf_counter() - started


def main() -> None:
    with gitea_server() as server, tempfile.TemporaryDirectory() as name:
        root, hosted = Path(name), server.create({"README.md": b"benchmark\n"})
        git(hosted.clone, "fast-import", "--quiet", stdin=history())
        hosted.git("push", "-qf", "origin", "history:main")
        checkouts = GitCheckouts(
            caches=root / "caches",
            allowed=(server.url,),
            user=AgentUser(),
            search_path=os.environ["PATH"],
            timeout=timedelta(minutes=5),
        )

        def check_out(session_id: str) -> None:
            session = SimpleNamespace(id=session_id, workspace_id="default", options={})
            place = SimpleNamespace(
                cwd=root / "work" / session_id, home=root / "homes" / session_id, tmp=str(root / "tmp" / session_id)
            )
            progress = SimpleNamespace(show=lambda _: None, raise_if_stopped=lambda: None)
            _, remote = checkouts.open(session, place, GitRepository(url=hosted.url), lambda: server.token, progress)
            remote.check_out(None, continues=True)

        first, url = seconds(partial(check_out, "first")), hosted.git("remote", "get-url", "origin")
        pairs = [
            (seconds(partial(check_out, f"s{number}")), seconds(partial(git, root, "clone", "-q", url, f"c{number}")))
            for number in range(ROUNDS)
        ]
        size = sum(path.stat().st_size for path in root.glob("c0/.git/objects/pack/*.pack"))
        later, plain = map(statistics.median, zip(*pairs, strict=True))
        print(f"{size / 1e6:.0f} MB of history: git clone {plain:.2f} s, first checkout {first:.2f} s")
        print(f"later checkout {later:.2f} s, {later / plain:.2f} × git clone")


if __name__ == "__main__":
    main()
