"""Run `oah up` as a process."""

import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import psutil

from oah.cli.supervisor.stack import free_port
from oah.client import Client
from tests.support import eventually

OAH = [sys.executable, "-c", "from oah.cli.main import main; main()"]


class Up:
    """An `oah up` process in its own process session, with captured output."""

    def __init__(self, data_dir: Path, *args: str, env: dict[str, str] | None = None) -> None:
        self.data_dir = data_dir
        self.port = free_port()
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("OAH_")}
        self.env |= {"OAH_CONTROLLER__PORT": "0", "OAH_WORKER__PORT": "0"}
        self.env |= {"OAH_GATEWAY_PORT": str(free_port()), "OAH_GATEWAY__PROBE_PORT": "0", **(env or {})}
        self.lines: list[str] = []
        self.process = subprocess.Popen(
            [*OAH, "up", "--data-dir", str(data_dir), "--port", str(self.port), *args],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=self.env,
            cwd=data_dir.parent,
            start_new_session=True,
        )
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as lines:
            for line in lines:
                self.lines.append(line.rstrip("\n"))

    def has_printed(self, words: str) -> bool:
        return any(words in line for line in self.lines)

    def wait_for(self, words: str, within: float = 60) -> None:
        def probe() -> bool:
            assert self.process.poll() is None or self.has_printed(words), "\n".join(self.lines)
            return self.has_printed(words)

        try:
            eventually(probe, within=within, description=f"{words!r} in the output")
        except AssertionError as error:
            raise AssertionError("\n".join(["output:", *self.lines[-60:]])) from error

    def oah(self, *args: str, timeout: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a CLI command against this instance."""
        env = {**self.env, "OAH_API_URL": f"http://127.0.0.1:{self.port}", "OAH_DATA_DIR": str(self.data_dir)}
        return subprocess.run([*OAH, *args], capture_output=True, text=True, env=env, timeout=timeout, check=False)

    @property
    def client(self) -> Client:
        """Return an SDK client, which is faster than the CLI for polling."""
        return Client(f"http://127.0.0.1:{self.port}", (self.data_dir / "admin.key").read_text().strip())

    def wait_workers(self, *names: str) -> None:
        with self.client as client:
            eventually(
                lambda: {worker["name"] for worker in client.workers()} >= set(names),
                within=30,
                description="workers report",
            )

    def descendants(self) -> list[psutil.Process]:
        return psutil.Process(self.process.pid).children(recursive=True)

    def child(self, *words: str) -> psutil.Process | None:
        """Return the direct child whose command line ends with `words`."""
        for process in psutil.Process(self.process.pid).children():
            if tuple(process.cmdline()[-len(words) :]) == words:
                return process
        return None

    def ctrl_c(self) -> None:
        """Send SIGINT to the process group, as a terminal does."""
        os.killpg(self.process.pid, signal.SIGINT)
