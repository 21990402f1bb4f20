"""Time a session's way to its first turn with and without a cached `npm ci`. Needs root, like the system tests.

The packages are generated, have no install scripts and come from a local server, so `npm ci` is as fast as it can be.
"""

import argparse
import base64
import contextlib
import functools
import hashlib
import http.server
import io
import json
import os
import random
import tarfile
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.servers.gitea import gitea_server
from tests.support.servers.servers_sql import running_postgres

FILES_PER_PACKAGE, FILE_BYTES = 50, 10_000


class QuietHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@contextlib.contextmanager
def serve(directory: str) -> Iterator[str]:
    handler = functools.partial(QuietHandler, directory=directory)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def write_project(directory: Path, registry: str, megabytes: int) -> dict[str, bytes]:
    """Write the packages' archives, and return the files of a project that depends on them."""
    generator, packages = random.Random(1), {}
    words = [generator.randbytes(4).hex() for _ in range(2000)]
    names = [f"package-{number}" for number in range(megabytes * 10**6 // (FILES_PER_PACKAGE * FILE_BYTES))]
    for name in names:
        files = {f"lib/{n}.js": " ".join(generator.choices(words, k=FILE_BYTES // 9)) for n in range(FILES_PER_PACKAGE)}
        files["package.json"] = json.dumps({"name": name, "version": "1.0.0"})
        with tarfile.open(directory / f"{name}.tgz", "w:gz", compresslevel=1) as archive:
            for path, text in files.items():
                member = tarfile.TarInfo(f"package/{path}")
                member.size = len(text)
                archive.addfile(member, io.BytesIO(text.encode()))
        digest = base64.b64encode(hashlib.sha512((directory / f"{name}.tgz").read_bytes()).digest()).decode()
        source = {"resolved": f"{registry}/{name}.tgz", "integrity": f"sha512-{digest}"}
        packages[f"node_modules/{name}"] = {"version": "1.0.0", **source}
    project = {"name": "shop", "dependencies": dict.fromkeys(names, "1.0.0")}
    return {
        "package.json": json.dumps(project).encode(),
        "package-lock.json": json.dumps({"lockfileVersion": 3, "packages": {"": project, **packages}}).encode(),
        ".npmrc": f"registry={registry}\naudit=false\nfund=false\nupdate-notifier=false\n".encode(),
    }


def time_first_turn(fleet, repository: str, *, cached: bool) -> float:
    """Return the seconds from a new session's first submit to the start of its turn."""
    client = fleet.client
    session, started = client.create_session("shell", repository=repository)["id"], time.time()
    receipt = client.submit(session, "date +%s.%N; test -s node_modules/package-0/lib/0.js")
    run = client.wait(receipt["id"], timeout=1800)
    assert (run["error"], run["warnings"]) == (None, []), run
    assert ("restored from the cache" in str(client.steps(run["id"]))) == cached
    return float(client.output(run["id"])) - started


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=300, help="size of node_modules")
    megabytes = parser.parse_args().megabytes
    with contextlib.ExitStack() as stack:
        gitea, directory = stack.enter_context(gitea_server()), stack.enter_context(tempfile.TemporaryDirectory())
        hosted = gitea.create(write_project(Path(directory), stack.enter_context(serve(directory)), megabytes))
        postgres = stack.enter_context(running_postgres())
        env = {"PATH": f"{real_agents.node().parent}:{os.defpath}", "OAH_WORKER__REPOSITORIES": gitea.url}
        fleet = stack.enter_context(fleet_with_separate_disks(postgres, env))
        fleet.client.set_secret("GIT", gitea.token)
        setup = f"node {real_agents.node().parents[1]}/lib/node_modules/npm/bin/npm-cli.js ci"
        fleet.client.set_repository("plain", hosted.url, secret="GIT", setup=setup)
        fleet.client.set_repository("cached", hosted.url, secret="GIT", setup=setup, setup_inputs=["package*.json"])
        fleet.kill("worker-2")
        first = time_first_turn(fleet, "cached", cached=False)
        second = time_first_turn(fleet, "cached", cached=True)
        plain = time_first_turn(fleet, "plain", cached=False)
        fleet.kill("worker-1")
        fleet.restart("worker-2")
        moved = time_first_turn(fleet, "cached", cached=True)
    print(f"{megabytes} MB: first session {first:.1f} s, with the save; without the cache {plain:.1f} s")
    for name, seconds in (("the same worker", second), ("another worker", moved)):
        print(
            f"later session on {name}: {seconds:.1f} s, {seconds / first:.2f} × first, {seconds / plain:.2f} × uncached"
        )


if __name__ == "__main__":
    main()
