"""Run RocketMQ from Maven Central. This needs root, a JDK and Maven.

The broker binds every interface whatever its settings say, so it gets a network namespace with only loopback. Its gRPC
port is forwarded. Its store is a tmpfs, because it refuses writes on a disk that is 90% full.
"""

import fcntl
import hashlib
import json
import os
import shlex
import socket
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from oah.cli.supervisor.stack import free_port
from tests.support.waiting import eventually

HERE = Path(__file__).parent
ADMIN = ("admin", "admin-secret")
JAVA = [
    *("java", "-Xmx768m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-noverify"),
    *(f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ("java.nio", "sun.nio.ch", "jdk.internal.ref")),
]
AUTH = "org.apache.rocketmq.auth"
ACL = {
    "authenticationEnabled": "true",
    "authenticationMetadataProvider": f"{AUTH}.authentication.provider.LocalAuthenticationMetadataProvider",
    "authorizationEnabled": "true",
    "authorizationMetadataProvider": f"{AUTH}.authorization.provider.LocalAuthorizationMetadataProvider",
    "initAuthenticationUser": json.dumps({"username": ADMIN[0], "password": ADMIN[1]}),
    "innerClientAuthenticationCredentials": json.dumps({"accessKey": ADMIN[0], "secretKey": ADMIN[1]}),
}


def install() -> str:
    """Download the server once, and return its class path."""
    pom, source = HERE / "pom.xml", HERE / "NameServer.java"
    cache = (
        Path.home() / ".cache/oah-rocketmq" / hashlib.sha256(pom.read_bytes() + source.read_bytes()).hexdigest()[:12]
    )
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (cache / "NameServer.class").exists():
            (cache / "pom.xml").write_bytes(pom.read_bytes())
            download = "mvn -q -B dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory=lib"
            subprocess.run(download.split(), cwd=cache, check=True, stdin=subprocess.DEVNULL, stdout=2)
            subprocess.run(["javac", "-proc:none", "-cp", "lib/*", "-d", ".", source], cwd=cache, check=True)
    return f"{cache}:{cache}/lib/*"


class Cluster:
    """The namespaces and the name server."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.stores = directory / "stores"
        self.stores.mkdir(parents=True)
        self._class_path = install()
        self._stack = stack
        (directory / "hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()}\n")
        (directory / "conf").mkdir()
        (directory / "conf/tools.yml").write_text(f"accessKey: {ADMIN[0]}\nsecretKey: {ADMIN[1]}\n")
        self.enter = ["unshare", "--net", "--mount"]
        prepare = ["sh", "-ec", 'ip link set lo up; mount -t tmpfs tmpfs "$0"; exec "$@"', self.stores]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self._name_server = self.spawn([*prepare, *self.java("NameServer")], text=True, bufsize=1, **pipes)
        self._read_reply()
        self.enter = ["nsenter", f"--target={self._name_server.pid}", "--net", "--mount"]

    def java(self, *arguments):
        home = [f"-Duser.home={self.directory}", f"-Djava.io.tmpdir={self.stores}"]
        return [*JAVA, *home, f"-Djdk.net.hosts.file={self.directory}/hosts", "-cp", self._class_path, *arguments]

    def spawn(self, command, **options) -> subprocess.Popen:
        env = {"PATH": os.environ["PATH"], "ROCKETMQ_HOME": str(self.directory), "NAMESRV_ADDR": "127.0.0.1:9876"}
        process = subprocess.Popen([*self.enter, "setpriv", "--pdeathsig=KILL", *command], env=env, **options)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def run(self, command: str) -> str:
        """Run an `mqadmin` command and return its output."""
        self._name_server.stdin.write(" ".join(shlex.split(command)[1:]) + "\n")
        return self._read_reply()

    def _read_reply(self) -> str:
        reply = ""
        while (line := self._name_server.stdout.readline()) != "DONE\n":
            assert line, f"the name server exited: {reply}"
            reply += line
        return reply


class RocketMqBus:
    """A broker with its proxy. With a certificate and its key, it offers TLS and requires access keys."""

    def __init__(self, cluster: Cluster, number: int = 0, *, certificate=None) -> None:
        self.cluster = cluster
        self._store = cluster.stores / str(number)
        self._files = cluster.directory / str(number)
        self._files.mkdir()
        self._host = f"127.0.0.{number + 1}"
        self.port = free_port()
        self.url = f"rocketmq://{self._host}:{self.port}"
        self.forward(self.port)
        broker = {
            "brokerName": f"broker-{number}",
            "brokerIP1": self._host,
            "brokerIP2": "127.0.0.1",
            "listenPort": 10911 + 10 * number,
            "storePathRootDir": self._store,
            "mappedFileSizeCommitLog": 64 << 20,
            "flushDiskType": "SYNC_FLUSH",
            "messageIndexEnable": "false",
        }
        proxy = {
            "rocketMQClusterName": "DefaultCluster",
            "localServeAddr": "127.0.0.1",
            "grpcServerPort": self.port,
            "remotingListenPort": 8080 + number,
            "topicRouteServiceCacheRefreshSeconds": 1,
        }
        if certificate:
            broker |= ACL
            proxy |= {"tlsTestModeEnable": False, "tlsCertPath": str(certificate[0]), "tlsKeyPath": str(certificate[1])}
            proxy |= {
                "authenticationEnabled": True,
                "authenticationMetadataProvider": "org.apache.rocketmq.proxy.auth.ProxyAuthenticationMetadataProvider",
                "authorizationEnabled": True,
                "authorizationMetadataProvider": "org.apache.rocketmq.proxy.auth.ProxyAuthorizationMetadataProvider",
            }
        (self._files / "broker.conf").write_text("".join(f"{name}={value}\n" for name, value in broker.items()))
        (self._files / "proxy.json").write_text(json.dumps(proxy))

    def forward(self, port: int) -> None:
        """Make the proxy reachable on this port of its address, outside the namespace."""
        with socket.create_server((self._host, port)) as listener:
            command = [sys.executable, HERE / "forward.py", str(listener.fileno()), str(self.port)]
            self.cluster.spawn(command, pass_fds=[listener.fileno()])

    def start(self) -> None:
        log = self._files / "log"
        options = ["-pm", "local", "-bc", self._files / "broker.conf", "-pc", self._files / "proxy.json"]
        with log.open("w") as output:
            command = self.cluster.java("org.apache.rocketmq.proxy.ProxyStartup", *options)
            self._process = self.cluster.spawn(command, stdout=output, stderr=output)
        eventually(lambda: "startup successfully" in log.read_text() or self._process.poll() is not None, within=150)
        assert self._process.poll() is None, log.read_text()

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()

    def flush(self) -> None:
        """Crash, and lose all messages and offsets. The topics and groups remain."""
        self.stop()
        lost = ("commitlog", "consumequeue", "checkpoint", "abort", "config/consumer*")
        subprocess.run([*self.cluster.enter, "sh", "-ec", f'cd "$0"; rm -rf {" ".join(lost)}', self._store], check=True)
        self.start()

    def set_up(self, commands) -> None:
        """Run `mqadmin` commands. Each is repeated if it times out, or if the broker has not registered yet."""

        def succeeds(command):
            output = self.cluster.run(command)
            assert "success" in output and "Exception" not in output, output
            return True

        for command in commands:
            eventually(partial(succeeds, command), within=60, every=1, description=command)
