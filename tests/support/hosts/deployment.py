"""PostgreSQL, Valkey, S3, an API, two controllers and three workers, each on a host of its own."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg
import redis
from psycopg.rows import dict_row

from oah.client import Client
from oah.errors import Unavailable
from tests.support.hosts.network import Network
from tests.support.hosts.plan import CONTROLLERS, LEADER_LEASE, LEASE, PROCESSES, STORES, WORKERS
from tests.support.servers.servers_redis import valkey_binary
from tests.support.servers.servers_s3 import BUCKET, CREDENTIALS, seaweedfs
from tests.support.servers.servers_sql import running_postgres
from tests.support.waiting import eventually

SETTINGS = {
    "OAH_CONFIG": os.devnull,
    "OAH_REDIS_URL": "redis://redis:6379/0",
    "OAH_API_HOST": "0.0.0.0",
    "OAH_API_URL": "http://api:8787",
    "OAH_HOMES_MODE": "archived",
    "OAH_LEASE_SECONDS": str(LEASE),
    "OAH_STALE_RUN_RECOVERY_STRATEGY": "requeue_all",
    "OAH_STALE_RUN_RECOVERY_MAX_ATTEMPTS": "50",
    "OAH_CONTROLLER__LEADER_LEASE_SECONDS": str(LEADER_LEASE),
    "OAH_CONTROLLER__LEADER_RENEW_SECONDS": "1",
    "OAH_CONTROLLER__PORT": "9001",
    "OAH_WORKER__PROFILES": "shell,exec",
    "OAH_WORKER__SLOTS": "8",
    "OAH_WORKER__HEARTBEAT_SECONDS": "1",
    "OAH_WORKER__WARM_IDLE_SECONDS": "1",
}
COMMANDS = {"api": "api --api-only", "controller": "controller run", "worker": "worker run"}


class Deployment:
    """Starts everything. The logs are in `directory`, and `stack` stops the processes."""

    def __init__(self, directory: Path, stack: ExitStack, settings: dict[str, str]) -> None:
        self.directory = directory
        self.network = Network(directory, stack)
        self.hosts = {name: self.network.add(name) for name in (*STORES, *PROCESSES)}
        self._stack = stack
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        inherited = {name: os.environ[name] for name in ("PATH", "HOME", "LANG", "PYTHONPATH") if name in os.environ}
        self._environment = inherited | CREDENTIALS | SETTINGS | settings
        self._environment["OAH_DATA_DIR"] = str(self.network.data_dir)
        self._start_stores()
        for name in PROCESSES:
            self.start(name)
        key = self.hosts["api"].disk / "admin.key"
        eventually(key.exists, within=120, every=0.2, description="the API has a key")
        self.reach = (f"http://{self.hosts['api'].address}:8787", key.read_text().strip())
        self.client = stack.enter_context(Client(*self.reach))
        self.await_ready()

    def _start_stores(self) -> None:
        postgres = self._stack.enter_context(running_postgres())
        database, data = postgres.create(), postgres.directory / "d"
        self._sql_url = postgres.url(database)
        postgres.end(signal.SIGINT)
        with (data / "pg_hba.conf").open("a") as rules:
            rules.write("host all all 10.77.0.0/16 trust\n")
        user = ("setpriv", f"--reuid={data.stat().st_uid}", f"--regid={data.stat().st_gid}", "--clear-groups")
        options = ("-D", data, "-k", data, "-h", "0.0.0.0", "-c", "autovacuum=on")
        self._spawn("sql", *user, postgres.handle.bin_path / "postgres", *options)
        socket = self.directory / "redis.sock"
        options = ("--bind", "0.0.0.0", "--protected-mode", "no", "--save", "", "--tcp-keepalive", "30")
        self._spawn("redis", valkey_binary(), *options, "--unixsocket", socket)
        self.redis = redis.Redis(unix_socket_path=str(socket))
        with self.hosts["s3"].on_network(), (self.directory / "s3.log").open("wb") as log:
            port = self._stack.enter_context(seaweedfs(bind="0.0.0.0", log=log)).rpartition(":")[2]
        self.s3_port = int(port)
        self._environment["OAH_DATABASE_URL"] = f"postgresql://postgres@sql/{database}"
        self._environment["OAH_BLOBS_URL"] = f"s3://{BUCKET}?endpoint=http://s3:{port}"

    def _spawn(self, name: str, *command: str | Path) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                [*self.hosts[name].enter, *command],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self._processes[name] = process
        self._stack.callback(process.wait)
        self._stack.callback(process.send_signal, signal.SIGQUIT if name == "sql" else signal.SIGKILL)

    def start(self, name: str) -> None:
        self._spawn(name, Path(sys.executable).with_name("oah"), *COMMANDS[name.partition("-")[0]].split())

    @contextmanager
    def killed(self, name: str) -> Iterator[None]:
        """Kill a process, and start it again on the same disk after the block."""
        process = self._processes.pop(name)
        process.kill()
        process.wait()
        try:
            yield
        finally:
            self.start(name)

    def list_tree(self, name: str) -> list[psutil.Process]:
        """Return a host's process with its descendants."""
        process = psutil.Process(self._processes[name].pid)
        return [process, *process.children(recursive=True)]

    def list_crashed(self) -> list[str]:
        return [name for name, process in self._processes.items() if process.poll() is not None]

    def sql(self, statement: str, *arguments: object) -> list[dict[str, Any]]:
        """Query the database through its Unix socket, which no fault affects."""
        with psycopg.connect(self._sql_url, autocommit=True, row_factory=dict_row) as connection:
            return connection.execute(statement, arguments or None).fetchall()

    def describe_unfinished(self) -> str:
        """Return the events of each unfinished run, the API's reason for its wait, and the leader's last decisions."""
        lines = []
        for run in self.sql("SELECT id, status, worker_id FROM runs WHERE ended_at IS NULL ORDER BY id LIMIT 8"):
            with suppress(Unavailable):
                run["wait_reason"] = self.client.run(run["id"])["wait_reason"]
            query = "SELECT at, type, data FROM run_events WHERE run_id = %s AND type <> 'run.output' ORDER BY number"
            lines += [
                str(run),
                *(f"  {row['at']:%X} {row['type']} {row['data']}" for row in self.sql(query, run["id"])),
            ]
        if (leader := self.leader()) is not None:
            lines.append(f"decisions of {leader}: {self._fetch(leader, 'decisions').stdout[:3000]}")
        return "\n".join(lines)

    def leader(self) -> str | None:
        """Return the name of the leader's host."""
        holders = self.redis.mget([*self.redis.scan_iter(match="oah:*leader"), "none"])
        return next((holder.decode().partition(".")[0] for holder in holders if holder), None)

    def await_ready(self) -> None:
        """Wait until the workers accept runs, the controllers are ready and one of them leads."""

        def is_ready() -> bool:
            with suppress(Unavailable):
                pids = {worker["pid"] for worker in self.client.workers() if not worker["pressure"]}
                return {self._processes[name].pid for name in WORKERS} <= pids and all(map(self._is_ready, CONTROLLERS))
            return False

        eventually(lambda: is_ready() and self.leader(), within=120, every=0.5, description="all processes are ready")

    def _is_ready(self, name: str) -> bool:
        return self._fetch(name, "readyz").returncode == 0

    def _fetch(self, name: str, page: str) -> subprocess.CompletedProcess[str]:
        command = [*self.hosts[name].enter, "curl", "-sf", "--max-time", "5", f"http://127.0.0.1:9001/{page}"]
        return subprocess.run(command, env=self._environment, capture_output=True, text=True, check=False)

    def list_dead_connections(self) -> list[str]:
        """Return the connections that only PostgreSQL still holds."""
        alive = {(remote, local) for name in PROCESSES for local, remote in self.hosts[name].connections()}
        return [remote for _, remote in self.hosts["sql"].connections() - alive]
