"""Run bus participants as processes that publish everything five times and die at every step.

Usage: `python -m tests.support.harnesses.bus_chaos DIRECTORY APPLICATION_DATABASE_URL`. It forks four relays, two
callers and two custom runtimes, and replaces each one that dies. The first process to finish a step records it in
`DIRECTORY/steps` and kills itself. Each byte on standard input kills a random process. The end of input kills all of
them.
"""

import multiprocessing
import multiprocessing.connection
import os
import random
import signal
import sys
import threading
from contextlib import closing, suppress
from pathlib import Path

from oah.bus import Caller, RetryPolicy, Runtime
from oah.bus.sql.inbox import SqlInbox
from oah.bus.sql.outbox import SqlOutbox
from oah.bus.transports import open_transport
from oah.features.bus.process import run_relay
from oah.features.bus.sql.repository import BusRepository
from oah.settings import Settings
from tests.support.harnesses.bus import open_engine

STREAMS = ("req", "deliver.agents", "deliver.default", "resp_in", "resp_out.default")
OWNERS = ("caller:default", "relay", "agents", "runtime:default")
STEPS = {
    *(f"{step} {stream}" for step in ("claim", "publish", "read", "acknowledge") for stream in STREAMS),
    *(f"{step} {owner}" for step in ("mark_acked", "receive") for owner in OWNERS),
    *(f"{step} agents" for step in ("create_sessions", "start_runs", "ended_runs", "complete")),
    *(f"{step} runtime:default" for step in ("lease_request", "_handle", "complete")),
}


def install_faults(steps: Path) -> None:
    def die_after(cls, method, subject):
        original = getattr(cls, method)

        def wrapper(self, *arguments):
            for _ in range(5 if method == "publish" else 1):
                result = original(self, *arguments)
            if result or method == "acknowledge":
                with suppress(FileExistsError):
                    name = ".".join(subject(self, arguments, result).split(".")[:2])
                    (steps / f"{method} {name}").touch(exist_ok=False)
                    os.kill(os.getpid(), signal.SIGKILL)
            return result

        setattr(cls, method, wrapper)

    with closing(open_transport(os.environ["OAH_BUS__URL"])) as opened:
        transport = type(opened)
    die_after(transport, "publish", lambda _, arguments, __: arguments[0])
    die_after(transport, "read", lambda _, __, entries: random.choice(entries).stream)
    die_after(transport, "acknowledge", lambda _, arguments, __: arguments[0].stream)
    die_after(SqlOutbox, "claim", lambda _, arguments, __: arguments[0])
    die_after(SqlOutbox, "mark_acked", lambda self, *_: self._owner)
    for method in ("receive", "complete", "lease_request"):
        die_after(SqlInbox, method, lambda self, *_: self._owner)
    for method in ("create_sessions", "start_runs", "ended_runs"):
        die_after(BusRepository, method, lambda *_: "agents")
    die_after(Runtime, "_handle", lambda *_: "runtime:default")


def serve(role: str, database: str) -> None:
    if role == "relay":
        sys.exit(run_relay(Settings()))
    lease = os.environ.get("OAH_BUS__LEASE_SECONDS")
    retry = lease and RetryPolicy(lease_seconds=float(lease), wait_for_broker=True)
    cls, options = (
        (Caller, {}) if role == "caller" else (Runtime, {"handlers": {"echo": lambda request: request.payload}})
    )
    with (
        open_engine(database) as engine,
        cls(engine, os.environ["OAH_BUS__URL"], key=os.environ["OAH_API_KEY"], retry=retry, **options),
    ):
        threading.Event().wait()


def main(directory: str, database: str) -> None:
    def start(role):
        process = multiprocessing.get_context("fork").Process(target=serve, args=(role, database), name=role)
        process.start()
        return process

    install_faults(Path(directory, "steps"))
    processes = [start(role) for role in ("relay", "relay", "caller", "runtime") * 2]
    try:
        while True:
            if 0 in multiprocessing.connection.wait([0, *(process.sentinel for process in processes)]):
                if not os.read(0, 1):
                    return
                random.choice(processes).kill()
            processes = [process if process.is_alive() else start(process.name) for process in processes]
    finally:
        for process in processes:
            process.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
