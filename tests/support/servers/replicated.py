"""Real replicated stores on this machine: a PostgreSQL pair, PgBouncer, a Sentinel group and a Redis cluster."""

import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import psycopg
import redis
from psycopg.conninfo import conninfo_to_dict

from oah.cli.supervisor.stack import free_port
from tests.support.servers.servers_redis import REDIS_7, RealServer
from tests.support.servers.servers_sql import PostgresServer, running_postgres
from tests.support.waiting import eventually

SLOT = redis.cluster.key_slot(b"{0}")


def _until(probe: Callable[[], Any], description: str) -> Any:
    """Poll a server that may still refuse the call."""

    def attempt() -> Any:
        try:
            return probe()
        except (redis.RedisError, psycopg.OperationalError) as error:
            raise AssertionError(error) from error

    return eventually(attempt, within=30, every=0.1, description=description)


class PostgresPair:
    """A primary with the database `oah_template`, and its streaming standby. `url` lists both."""

    database = "oah_template"

    def __init__(self, primary: PostgresServer, standby: PostgresServer) -> None:
        self.primary, self.standby = primary, standby
        self.url = f"postgresql://postgres@/{self.database}?host={primary.directory}/d,{standby.directory}/d"

    def start_standby(self) -> None:
        data = self.standby.directory / "d"
        (data / "standby.signal").touch()
        shutil.chown(data / "standby.signal", data.owner())
        source = f"host={self.primary.directory}/d user=postgres"
        (data / "postgresql.auto.conf").write_text(
            f"primary_conninfo = '{source}'\nwal_keep_size = 256MB\nwal_retrieve_retry_interval = 200ms\n"
        )
        self.standby.start()

    def switch_over(self) -> None:
        """Swap the roles without losing a commit. Both servers are standbys until the promotion."""
        with self.primary.connect("postgres") as connection:
            streaming = "SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"
            _until(lambda: connection.execute(streaming).fetchone(), "the standby is streaming")
        self.primary.end(signal.SIGINT)
        self.primary, self.standby = self.standby, self.primary
        self.start_standby()
        with self.primary.connect("postgres") as connection:
            assert connection.execute("SELECT pg_promote()").fetchone() == (True,)


@contextmanager
def postgres_pair() -> Iterator[PostgresPair]:
    with running_postgres() as primary, tempfile.TemporaryDirectory(prefix="oah-ps-") as name:
        Path(name).chmod(0o755)
        primary.end(signal.SIGINT)
        subprocess.run(["cp", "-a", primary.directory / "d", name], check=True)
        primary.start()
        standby = PostgresServer(Path(name))
        try:
            pair = PostgresPair(primary, standby)
            pair.start_standby()
            yield pair
        finally:
            standby.handle.cleanup()


@contextmanager
def pgbouncer(url: str, *, server_connections: int = 20) -> Iterator[str]:
    """Run PgBouncer in transaction mode, otherwise with its defaults, and yield the URL that goes through it."""
    server, port = conninfo_to_dict(url), free_port()
    with tempfile.TemporaryDirectory(prefix="oah-pb-") as name:
        configuration = Path(name, "pgbouncer.ini")
        configuration.write_text(
            f"[databases]\noah = host={server['host']} dbname={server['dbname']} user={server['user']}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
            f"pool_mode = transaction\ndefault_pool_size = {server_connections}\n"
        )
        user = Path(str(server["host"])).owner()
        with subprocess.Popen(["/usr/sbin/pgbouncer", "-q", "-u", user, configuration]) as process:
            try:
                pooled = f"postgresql://postgres@127.0.0.1:{port}/oah"
                _until(lambda: psycopg.connect(pooled), "PgBouncer answers").close()
                yield pooled
            finally:
                process.kill()


class TcpServer(RealServer):
    """Redis on a loopback port."""

    def __init__(self, *settings: str) -> None:
        self.port = free_port()
        network = ("--port", str(self.port), "--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0")
        super().__init__("redis7", REDIS_7, *network, *settings)

    def wait_synchronized(self) -> None:
        _until(lambda: self.client().info("replication").get("master_link_status") == "up", "the replica is in sync")


def _start(stack: ExitStack, *settings: str) -> TcpServer:
    server = TcpServer(*settings)
    stack.callback(server.remove)
    server.start()
    return server


class SentinelGroup(RealServer):
    """A primary, a replica and a password-protected Sentinel. `stack` stops them."""

    name = "sentinel"

    def __init__(self, stack: ExitStack, *, down_after_ms: int = 3_000) -> None:
        first = _start(stack)
        self.nodes = [first, _start(stack, "--replicaof", "127.0.0.1", str(first.port))]
        self.nodes[1].wait_synchronized()
        port, configuration = free_port(), first.directory / "sentinel.conf"
        configuration.write_text(
            f"port {port}\nbind 127.0.0.1\nrequirepass watch\nsentinel monitor main 127.0.0.1 {first.port} 1\n"
            f"sentinel down-after-milliseconds main {down_after_ms}\nsentinel failover-timeout main 10000\n"
        )
        process = subprocess.Popen([REDIS_7, configuration, "--sentinel"], stdout=subprocess.DEVNULL)
        stack.enter_context(process)
        stack.callback(process.kill)
        self._sentinel = redis.Redis("127.0.0.1", port, password="watch", protocol=2)
        self.url = f"redis+sentinel://127.0.0.1:{port}/main?sentinel_password=watch"
        _until(lambda: self._sentinel.sentinel_slaves("main"), "Sentinel knows the replica")

    @property
    def primary(self) -> TcpServer:
        port = self._sentinel.sentinel_master("main")["port"]
        return next(node for node in self.nodes if node.port == port)

    def client(self) -> Any:
        return self.primary.client()

    def fail_over(self, *, crash: bool) -> None:
        """Replace the primary. Without `crash`, the old one accepts writes until Sentinel demotes it."""
        old = self.primary
        [new] = [node for node in self.nodes if node is not old]
        new.wait_synchronized()
        _until(lambda: self._sentinel.sentinel_slaves("main")[0]["master-link-status"] == "ok", "a usable replica")
        if crash:
            old.stop()
        else:
            _until(lambda: self._sentinel.sentinel_failover("main"), "Sentinel begins the failover")
        _until(lambda: self.primary is new, "the replica is promoted")
        if crash:
            old.start()
            old.client().replicaof("127.0.0.1", new.port)


class _ClusterClient(redis.Redis):
    """Raw client that translates global keys to their names on a cluster."""

    def execute_command(self, *args: Any, **options: Any) -> Any:
        words = [word.replace("oah:{g}", "oah:{0}{g}") if isinstance(word, str) else word for word in args]
        return super().execute_command(*words, **options)


class Cluster(RealServer):
    """Two shards. The URL names only the shard without OAH's slot; the other one has a replica."""

    name = "cluster"

    def __init__(self, stack: ExitStack) -> None:
        buses = [free_port() for _ in range(3)]
        nodes = [_start(stack, "--cluster-enabled", "yes", "--cluster-port", str(bus)) for bus in buses]
        self.seed, self.primary, self.replica = nodes
        self.url = f"redis+cluster://127.0.0.1:{self.seed.port}"
        self._command(self.seed, "ADDSLOTSRANGE", 0, SLOT - 1, SLOT + 1, 16383)
        self._command(self.primary, "ADDSLOTS", SLOT)
        for number, node in enumerate(nodes):
            self._command(node, "SET-CONFIG-EPOCH", number + 1)
        for number, node in enumerate(nodes):
            self._command(node, "MEET", "127.0.0.1", nodes[number - 1].port, buses[number - 1])
        _until(lambda: self._command(self.replica, "REPLICATE", self._command(self.primary, "MYID")), "replication")
        _until(lambda: all(b"cluster_state:ok" in self._command(node, "INFO") for node in nodes), "the cluster is up")

    def client(self) -> Any:
        return _ClusterClient(unix_socket_path=str(self.primary.socket), protocol=2)

    def fail_over(self) -> None:
        self.replica.wait_synchronized()
        self._command(self.replica, "FAILOVER", "TAKEOVER")
        self.primary, self.replica = self.replica, self.primary
        self.replica.wait_synchronized()

    def move_slot(self) -> None:
        """Reshard OAH's slot to the other shard."""
        source, target = (self._command(node, "MYID").decode() for node in (self.primary, self.seed))
        self._command(self.seed, "SETSLOT", SLOT, "IMPORTING", source)
        self._command(self.primary, "SETSLOT", SLOT, "MIGRATING", target)
        while keys := self._command(self.primary, "GETKEYSINSLOT", SLOT, 5):
            self.primary.client().migrate("127.0.0.1", self.seed.port, keys, 0, 30_000, replace=True)
        self._command(self.seed, "SETSLOT", SLOT, "NODE", target)
        self.primary = self.seed

    @staticmethod
    def _command(node: TcpServer, *words: Any) -> Any:
        return node.client().execute_command("CLUSTER", *words)
