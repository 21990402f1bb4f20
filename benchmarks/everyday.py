"""Time everyday operations beside their floors, through the CLI and the SDK, at a usual size and at ten times that.

The floor of a command is a Python process that loads httpx and click and makes one request, plus the tool that does the
same work locally: `tar | tar`, `git apply` or `git reset`. The floor of a bus request is a submit over HTTP,
and that of an incoming webhook is a new session and a submit with the same attachment.
"""

import io
import itertools
import json
import os
import resource
import secrets
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import httpx
from sqlalchemy import create_engine

from benchmarks.changes import GitServer
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import OAH, cpu_seconds
from oah.adapters.git.apply import RECORDS
from oah.archives.tar import read_members
from oah.archives.uploads import pack_uploads, split_batches
from oah.bus import Caller
from oah.core.model.storage.session_file import Upload
from oah.testing.fleet import Fleet
from tests.support.harnesses.bus import running_broker
from tests.support.samples.git_repos import git

Operation = Callable[[], object]
Row = list[str | float | None]
_BARE_COMMAND = "import click, httpx, sys; httpx.get(sys.argv[1] + '/healthz', trust_env=False).raise_for_status()"
SNAPSHOT = "a snapshot"
_EDIT = "sed -i '$a edited = 1' d*/*.py"
_REQUESTS = 10
"""The requests in one round. A single one takes about one tick of the CPU clock."""


@dataclass(frozen=True)
class Case:
    """An operation. Both functions run outside the measurement.

    Attributes:
        prepare: Returns a command's words, and the same operation for the SDK if that has one.
        prepare_tool: Returns the same work with a local tool.
    """

    name: str
    prepare: Callable[[], tuple[Sequence[str], Operation | None]]
    prepare_tool: Callable[[], Operation] | None = None
    cwd: Path | None = None
    has_sdk: bool = True


class Bench:
    """A server with one worker, and a directory for local files."""

    def __init__(self, fleet: Fleet, root: Path, rounds: int) -> None:
        self.fleet = fleet
        self.client = fleet.client
        self.rounds = rounds
        self.root = root
        self._paths = (root / f"files{number}" for number in itertools.count())

    def create_tree(self, files: int) -> Path:
        tree = next(self._paths)
        for number in range(files):
            (file := tree / f"d{number // 50}" / f"f{number}.py").parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"value = {number}\n" * 100)
        return tree

    def create_repository(self, files: int) -> Path:
        tree = self.create_tree(files)
        for words in (("init", "-q", "-b", "main"), ("add", "."), ("commit", "-qm", "first")):
            git(tree, *words)
        return tree

    def create_session(self, turns: int = 1) -> str:
        session = self.client.create_session("shell")["id"]
        self.run_turns(session, turns)
        return session

    def run_turns(self, session: str, turns: int = 1, script: str = "echo done") -> None:
        runs = [self.client.submit(session, script) for _ in range(turns)]
        if (ended := self.client.wait(runs[-1]["id"], timeout=600))["status"] != "completed":
            raise RuntimeError(f"a run failed: {ended['error']}")

    def prepare_tar(self, tree: Path) -> Operation:
        (target := next(self._paths)).mkdir()
        return partial(self.run, "sh", "-c", 'tar -C "$0" -c . | tar -C "$1" -x', str(tree), str(target))

    def prepare_upload(self, tree: Path) -> tuple[Sequence[str], Operation]:
        session = self.create_session()
        return ("session", "upload", session, str(tree), "tree"), partial(self.upload, session, tree)

    def prepare_download(self, session: str) -> tuple[Sequence[str], Operation]:
        target = next(self._paths)
        return ("session", "download", session, "tree", str(target)), partial(self._download, session, target)

    def upload(self, session: str, tree: Path) -> None:
        files = (Upload(f"tree/{each.relative_to(tree)}", each.read_bytes()) for each in tree.rglob("*.py"))
        for batch in split_batches(files):
            self.client.upload_archive(session, pack_uploads(batch))

    def _download(self, session: str, target: Path) -> None:
        for member in read_members(io.BytesIO(self.client.download_archive(session, "tree"))):
            if member.kind == "directory":
                (target / member.path).mkdir(parents=True)
            else:
                (target / member.path).write_bytes(b"".join(member.content))

    def measure(self, case: Case) -> Row:
        """Return a table row, with the median of each column."""
        progress(case.name)
        requests, tools, commands, calls = [], [], [], []
        for _ in range(self.rounds):
            requests.append(count_cpu(partial(self.run, sys.executable, "-c", _BARE_COMMAND, self.fleet.url)))
            if case.prepare_tool is not None:
                tools.append(count_cpu(case.prepare_tool(), has_server=False))
            commands.append(count_cpu(partial(self.run, *OAH, *case.prepare()[0], cwd=case.cwd)))
            if case.has_sdk and (call := case.prepare()[1]):
                calls.append(count_cpu(call))
        tool, call_time = (statistics.median(each) if each else None for each in (tools, calls))
        floor, command = statistics.median(requests) + (tool or 0), statistics.median(commands)
        return [case.name, tool, floor, command, call_time, command / floor]

    def run(self, *words: str, cwd: Path | None = None) -> None:
        env = {**os.environ, "OAH_API_URL": self.fleet.url, "OAH_API_KEY": self.fleet.key}
        done = subprocess.run(words, env=env, cwd=cwd, capture_output=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{words} failed: {(done.stdout + done.stderr).decode()}")


def count_cpu(operation: Operation, *, has_server: bool = True) -> float:
    """Return the CPU milliseconds of this process and all its descendants, which include the server."""
    running = _read_running_seconds() if has_server else 0
    ended = _read_own_seconds()
    operation()
    seconds = _read_own_seconds() - ended
    return (seconds + (_read_running_seconds() - running if has_server else 0)) * 1000


def _read_own_seconds() -> float:
    usages = (resource.getrusage(each) for each in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(each.ru_utime + each.ru_stime for each in usages)


def _read_running_seconds() -> float:
    import psutil

    return cpu_seconds([each.pid for each in psutil.Process().children()])


def list_transfers(bench: Bench, place: str, files: int, uploaded: int) -> Iterator[Case]:
    """Yield an upload of `uploaded` files and a download of `files` files."""
    tree = bench.create_tree(uploaded)
    yield Case(
        f"Upload {uploaded:,} files to {place}", partial(bench.prepare_upload, tree), partial(bench.prepare_tar, tree)
    )
    session, tree = bench.create_session(), bench.create_tree(files)
    bench.upload(session, tree)
    bench.run_turns(session)
    if place == SNAPSHOT:  # The session's own worker would still serve its files.
        session = bench.client.fork_session(session)["id"]
    yield Case(
        f"Download {files:,} files from {place}",
        partial(bench.prepare_download, session),
        partial(bench.prepare_tar, tree),
    )


def list_displays(bench: Bench, turns: int) -> Iterator[Case]:
    """Yield the commands that show a session with `turns` runs."""
    session = bench.create_session(turns)
    read = partial(bench.client.runs, session=session, limit=turns)
    words = ("run", "list", "--session", session, "--limit", str(turns))
    yield Case(f"List {turns} runs", lambda: (words, read))
    shown = ("session", "show", session, "--conversation")
    yield Case(f"Show a conversation of {turns} turns", lambda: (shown, partial(read, whole=True)))
    yield Case(f"`doctor` after {turns} more runs", lambda: (("doctor",), bench.client.diagnosis))


def list_applies(bench: Bench, files: int) -> Iterator[Case]:
    """Yield the applies of a worktree session that edits `files` files. The SDK has no apply."""
    checkout = bench.create_repository(files)
    session = bench.client.create_session("shell", worktree={"repo": str(checkout)})["id"]
    bench.run_turns(session, script=_EDIT)
    words = ("session", "apply", session)
    copy = bench.create_repository(files)
    (patch := copy.with_suffix(".patch")).write_bytes(bench.client.session_diff(session))

    def prepare_git() -> Operation:
        git(copy, "reset", "-q", "--hard")
        return partial(bench.run, "git", "apply", str(patch), cwd=copy)

    def prepare_first() -> tuple[Sequence[str], None]:
        git(checkout, "reset", "-q", "--hard")
        shutil.rmtree(checkout / ".git" / RECORDS, ignore_errors=True)
        return words, None

    def prepare_next() -> tuple[Sequence[str], None]:
        bench.run_turns(session, script=_EDIT)
        return words, None

    def prepare_edited() -> tuple[Sequence[str], None]:
        bench.run("sh", "-c", "sed -i '1i mine = 1' d*/*.py", cwd=checkout)
        return prepare_next()

    for name, prepare in (("", prepare_first), (" after another turn", prepare_next), (" over edits", prepare_edited)):
        yield Case(f"Apply {files} files{name}", prepare, prepare_git, checkout, has_sdk=False)


def list_discards(bench: Bench, server: GitServer, files: int) -> Iterator[Case]:
    """Yield the removal of a repository session's unpublished edits of `files` files."""
    origin = bench.create_repository(files)
    git(server.root, "clone", "-q", "--bare", str(origin), f"{origin.name}.git")
    session = bench.client.create_session("shell", repository={"url": f"{server.url}{origin.name}.git"})["id"]

    def prepare() -> tuple[Sequence[str], Operation]:
        bench.run_turns(session, script=_EDIT)
        words = ("session", "discard", session, "--unpublished")
        return words, lambda: bench.client.wait(bench.client.discard_unpublished(session)["id"], timeout=600)

    def prepare_git() -> Operation:
        bench.run("sh", "-c", _EDIT, cwd=origin)
        return partial(bench.run, "git", "reset", "--hard", cwd=origin)

    yield Case(f"Discard {files} unpublished files", prepare, prepare_git)


def list_sends(bench: Bench, size: int) -> Iterator[Case]:
    """Yield a message of `size` bytes to a mailbox."""
    bench.client.create_mailbox(address := f"box{size}")
    (payload := bench.root / address).write_bytes(b"x" * size)
    words = ("mailbox", "send", address, "--file", str(payload))
    send = partial(bench.client.send_message, address, payload)
    yield Case(f"Send {size // 1000} kB to a mailbox", lambda: (words, send))


def list_batches(bench: Bench, runs: int) -> Iterator[Case]:
    """Yield the submit of `runs` dependent runs, which no worker serves, and the summary and export of as many."""
    lines = [{"name": "0", "input": "true"}]
    lines += ({"name": str(number), "after": str(number - 1), "input": "true"} for number in range(1, runs))
    (file := bench.root / f"batch{runs}.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    batch = ("run", "batch", str(file), "--agent", "shell", "--pool", "unserved")
    yield Case(f"Submit a chain of {runs} runs", lambda: (batch, None), has_sdk=False)
    bench.run(*OAH, "run", "cancel", "--pool", "unserved", "--yes")
    session = bench.create_session(runs)
    summary = ("run", "list", "--session", session, "--summary")
    yield Case(f"Summarize {runs} runs", lambda: (summary, partial(bench.client.runs, session=session)))

    def prepare_export() -> tuple[Sequence[str], None]:
        return ("run", "export", str(bench.create_tree(0)), "--session", session), None

    yield Case(f"Export {runs} runs", prepare_export, has_sdk=False)


def list_manifests(bench: Bench, size: int) -> Iterator[Case]:
    """Yield the apply of a file that changes `size` schedules."""
    file = bench.root / f"team{size}.toml"
    versions = itertools.count()

    def prepare_apply() -> tuple[Sequence[str], None]:
        fields = f'cron = "0 0 1 1 *"\nsession.agent = "shell"\nrun.input = "echo {next(versions)}"\n'
        file.write_text("".join(f"[schedules.s{size}-{number}]\n{fields}" for number in range(size)))
        return ("apply", str(file)), None

    bench.run(*OAH, *prepare_apply()[0])
    yield Case(f"Change {size} schedules with `apply`", prepare_apply, has_sdk=False)


def measure_webhooks(bench: Bench, sizes: Sequence[int]) -> Iterator[Row]:
    """Yield a row for incoming webhooks whose bodies have each size. No worker serves their runs."""
    token = secrets.token_hex()
    bench.client.set_secret("HOOK", token)
    session = {"agent": "claude-code-direct", "pool": "unserved", "permissions": "ask"}
    webhook = {"secret": "HOOK", "max_per_hour": 1000}
    schedule = bench.client.create_schedule("hook", "@webhook", run={"input": "true"}, session=session, webhook=webhook)

    def submit(bodies: Sequence[bytes]) -> None:
        for body in bodies:
            attachments = [{"name": "event.txt", "data": body}]
            bench.client.submit(bench.client.create_session(**session), "true", attachments=attachments)

    def deliver(bodies: Sequence[bytes]) -> None:
        for body in bodies:
            if (reply := http.post(schedule["webhook_path"], content=body).json()).get("outcome") != "submitted":
                raise RuntimeError(f"a delivery started no run: {reply}")

    with httpx.Client(base_url=bench.fleet.url, headers={"Authorization": f"Bearer {token}"}, trust_env=False) as http:
        for size in sizes:
            progress(name := f"Incoming webhook of {size // 1000} kB")
            rounds = []
            for _ in range(bench.rounds):
                bodies = [secrets.token_hex(size // 2).encode() for _ in range(_REQUESTS)]
                rounds.append([count_cpu(partial(way, bodies)) for way in (submit, deliver)])
            floor, cost = (statistics.median(each) / _REQUESTS for each in zip(*rounds, strict=True))
            yield [name, None, floor, None, cost, cost / floor]


def list_fixed_costs(bench: Bench, server: GitServer) -> Iterator[Case]:
    """Yield the commands that have no size."""
    yield Case("`--help`", lambda: (("--help",), None), has_sdk=False)
    bench.client.set_repository("shop", f"{server.url}shop.git")
    update = partial(bench.client.update_repository, "shop", check="true")
    yield Case("Change a repository's field", lambda: (("repo", "set", "shop", "--check", ":"), update))


def measure_bus(bench: Bench, sizes: Sequence[int]) -> Iterator[Row]:
    """Yield a row for requests whose replies have each size. The bus has no command that sends one."""
    session = bench.create_session()
    engine = create_engine(f"sqlite:///{bench.root / 'app.db'}?timeout=60")

    def submit(script: str, count: int = _REQUESTS) -> None:
        for _ in range(count):
            bench.client.output(bench.client.wait(bench.client.submit(session, script), timeout=600)["id"])

    def send(script: str, count: int = _REQUESTS) -> None:
        for _ in range(count):
            with engine.begin() as connection:
                request = caller.send(connection, route="route", capability="shell", payload=script)
            if (response := caller.wait(request.id, timeout=600)).status != "completed":
                raise RuntimeError(f"a request failed: {response}")

    with _start_relay(bench) as url:
        caller = Caller(engine, url, key=bench.fleet.key)
        caller.create_tables()
        with caller:
            send("true", 1)
            for size in sizes:
                progress(name := f"Bus request with a reply of {size // 1000} kB")
                script = f"yes {'x' * 99} | head -c {size}"
                rounds = [[count_cpu(partial(way, script)) for way in (submit, send)] for _ in range(bench.rounds)]
                floor, cost = (statistics.median(each) / _REQUESTS for each in zip(*rounds, strict=True))
                yield [name, None, floor, None, cost, cost / floor]
    engine.dispose()


@contextmanager
def _start_relay(bench: Bench) -> Iterator[str]:
    """Start a broker and a relay, and yield the broker's URL."""
    with running_broker("redis", bench.root) as broker:
        env = {**bench.fleet.plan.environment(), "OAH_BUS__URL": broker.url, "OAH_BUS__PORT": "0"}
        with subprocess.Popen([*OAH, "bus", "relay"], env=env, stderr=subprocess.DEVNULL) as relay:
            try:
                yield broker.url
            finally:
                relay.terminate()


@contextmanager
def open_bench(mode: str, rounds: int) -> Iterator[tuple[Bench, GitServer]]:
    """Start a deployment with a mode of homes, and a git server."""
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-b-")))
        server = stack.enter_context(GitServer(root))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        env = {
            "OAH_HOMES_MODE": mode,
            "OAH_WORKER__PROFILES": "shell",
            "OAH_WORKER__REPOSITORIES": f"{server.url},{root}",
        }
        fleet = stack.enter_context(Fleet(root / "data", workers=1, lease_seconds=30, env=env))
        yield Bench(fleet, root, rounds), server


def measure(*, quick: bool) -> Report:
    """Measure on SQLite, first with sessions that stay on their worker and then with snapshots."""
    rounds, scales = (1, (1,)) if quick else (3, (10, 100))
    rows: list[Row] = []
    with open_bench("local", rounds) as (bench, server):
        rows += map(bench.measure, list_fixed_costs(bench, server))
        for scale in scales:
            cases = itertools.chain(
                list_transfers(bench, "a worker", 20 * scale, 20 * scale),
                list_displays(bench, 5 * scale),
                list_applies(bench, 2 * scale),
                list_discards(bench, server, 2 * scale),
                list_sends(bench, 2000 * scale),
                list_batches(bench, 2 * scale),
                list_manifests(bench, scale),
            )
            rows += map(bench.measure, cases)
        rows += measure_bus(bench, [2000 * scale for scale in scales])
        rows += measure_webhooks(bench, [2000 * scale for scale in scales])
    with open_bench("archived", rounds) as (bench, _):
        for scale in scales:
            rows += map(bench.measure, list_transfers(bench, SNAPSHOT, 20 * scale, 10 * scale))
    header = ["Operation", "Tool (ms)", "Floor (ms)", "CLI (ms)", "SDK (ms)", "Ratio"]
    note = (
        f"CPU time of all processes, as the median of {rounds} rounds. The SDK's excludes the start of Python. "
        "The ratio is that of the CLI to the floor, or without a command that of the SDK or the sender."
    )
    return Report(f"{describe_machine()}\n\n{table(header, rows)}\n\n{note}")
