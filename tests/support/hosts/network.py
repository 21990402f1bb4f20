"""Hosts around a router, which is this process's network namespace and drops packets without telling either end."""

import ctypes
import json
import random
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

CLONE_NEWNET = 0x40000000


def ip(line: str, *prefix: str) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input=line.replace("; ", "\n"), text=True, check=True)


@dataclass
class Host:
    """A set of namespaces, which the process `pid` keeps alive. Its addresses are in `10.77.NUMBER.0/24`."""

    name: str
    number: int
    pid: int
    disk: Path
    last_octet: int = 2

    @property
    def address(self) -> str:
        return f"10.77.{self.number}.{self.last_octet}"

    @property
    def subnet(self) -> str:
        return f"10.77.{self.number}.0/24"

    @property
    def enter(self) -> tuple[str, ...]:
        """The prefix that runs a command on this host."""
        return ("nsenter", f"--target={self.pid}", "--net", "--uts", "--mount")

    @contextmanager
    def on_network(self) -> Iterator[None]:
        """Put this thread, and the processes that it starts, on the host's network."""
        libc = ctypes.CDLL(None)
        with open("/proc/thread-self/ns/net") as before, open(f"/proc/{self.pid}/ns/net") as target:
            assert libc.setns(target.fileno(), CLONE_NEWNET) == 0
            try:
                yield
            finally:
                assert libc.setns(before.fileno(), CLONE_NEWNET) == 0

    def connections(self) -> set[tuple[str, str]]:
        """Return the local and remote address of each established connection."""
        rows = subprocess.check_output([*self.enter, "ss", "-4tnH", "state", "established"], text=True).splitlines()
        return {(row.split()[2], row.split()[3]) for row in rows if " 127." not in row}


class Network:
    """The router. Every host sees its own disk at `data_dir`, and finds the others by name."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        links = json.loads(subprocess.check_output(["ip", "-json", "address"]))
        assert not any(link["addr_info"] for link in links), "this needs a new network namespace"
        self.hosts: dict[str, Host] = {}
        self.data_dir = directory / "d"
        self.data_dir.mkdir()
        self._names = directory / "hosts"
        self._names.touch()
        self._stack = stack
        ip("link set lo up")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")

    def add(self, name: str) -> Host:
        disk = self.data_dir.with_name(name)
        disk.mkdir(mode=0o700)
        mounts = f"mount --bind {disk} {self.data_dir}; mount --bind {self._names} /etc/hosts"
        command = ["unshare", "--net", "--uts", "--mount", "sh", "-ec", f"hostname {name}; {mounts}; echo; exec cat"]
        holder = self._stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self._stack.callback(holder.kill)
        assert holder.stdout.readline()
        host = self.hosts[name] = Host(name, len(self.hosts) + 1, holder.pid, disk)
        link, gateway = f"to{host.number}", f"10.77.{host.number}.1"
        ip(f"link add name {link} type veth peer name eth0 netns {host.pid}")
        ip(f"address add {gateway}/24 dev {link}; link set {link} up")
        ip(f"address add {host.address}/24 dev eth0; link set lo up; link set eth0 up", *host.enter)
        ip(f"route add 10.77.0.0/16 via {gateway}", *host.enter)
        self._publish_names()
        return host

    @contextmanager
    def cut(self, source: Host, target: Host) -> Iterator[None]:
        """Drop the packets of one direction."""
        rule = f"from {source.subnet} to {target.subnet} blackhole"
        ip(f"rule add {rule}")
        try:
            yield
        finally:
            ip(f"rule del {rule}")

    @contextmanager
    def lose(self, source: Host, target: Host, chance: random.Random) -> Iterator[None]:
        """Drop about a tenth of the packets, in short bursts. This needs no queueing discipline of the kernel."""
        healed = threading.Event()

        def drop_bursts() -> None:
            while not healed.wait(chance.uniform(0.1, 0.4)):
                with self.cut(source, target):
                    healed.wait(0.025)

        thread = threading.Thread(target=drop_bursts)
        thread.start()
        try:
            yield
        finally:
            healed.set()
            thread.join()

    def forget(self, client: Host, store: Host) -> None:
        """Drop the existing connections for good and allow new ones, like a NAT that loses its table."""
        for local, remote in client.connections():
            if remote.startswith(f"{store.address}:"):
                port = local.rpartition(":")[2]
                ip(f"rule add from {client.address} to {store.subnet} ipproto tcp sport {port} blackhole")
                ip(f"rule add from {store.subnet} to {client.address} ipproto tcp dport {port} blackhole")

    def move(self, host: Host) -> None:
        """Give a host's name a new address. The old one goes silent."""
        old = host.address
        host.last_octet += 1
        ip(f"address add {host.address}/24 dev eth0", *host.enter)
        ip(f"rule add to {old} blackhole; rule add from {old} blackhole")
        self._publish_names()

    def _publish_names(self) -> None:
        names = "".join(f"{host.address:16}{host.name}\n" for host in self.hosts.values())
        with self._names.open("r+") as file:  # The mounts hold this inode, and no reader may find it empty.
            file.write(f"127.0.0.1 localhost\n{names}")
