"""Remember the one session that a single-use worker may serve, across restarts of its container."""

import json
import logging
import threading
from collections.abc import Callable
from pathlib import Path

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.ids import SessionId
from oah.core.model.storage.home import session_home_from_dict
from oah.core.policy.scaling import pod_life
from oah.files import presence
from oah.files.atomic import write_atomic
from oah.ports.store.protocol import RunFence
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)


class SoleSession:
    """The session and lifecycle stage of a single-use worker, which serves one session and is then replaced.

    Thread-safe. The state is stored in `directory`, which must last exactly as long as the worker's pod.

    Attributes:
        id: The session, or None until the worker has taken one.
        attempt: The last attempt that this process has started.
        arrival: How the session came to this disk, once a turn has begun here.
    """

    def __init__(self, directory: Path, telemetry: Telemetry) -> None:
        self._record = directory / "sole-session"
        self._spent_record = directory / "sole-session.spent"
        self._arrival_record = directory / "sole-session.arrival"
        self._lock = threading.Lock()
        self.arrival = _read_arrival(self._arrival_record, telemetry)
        self.id: SessionId | None = None
        self.attempt: RunFence | None = None
        self.use = WorkerUse.FRESH
        if presence.exists(self._spent_record):
            self.use = WorkerUse.SPENT
        elif presence.exists(self._record):
            self.id = SessionId(self._record.read_text(encoding="utf-8"))
            self.use = WorkerUse.SERVING

    def admits(self, session_id: SessionId) -> bool:
        """Return whether a session may start. Call it only once the session is in the lease table."""
        with self._lock:
            return self.use is not WorkerUse.SPENT and self.id in (None, session_id)

    def bind(self, attempt: RunFence) -> None:
        """Record an admitted session's attempt, before any of its files or processes exist. Raises OSError."""
        with self._lock:
            if self.id is None:
                self._record.write_text(attempt.session_id, encoding="utf-8")
                self.id = attempt.session_id
            self.attempt = attempt
            self.use = pod_life.decide(self.use, pod_life.Leased()).use

    def record_arrival(self, arrival: pod_life.Arrival) -> None:
        """Record on disk that a turn begins here, while SQL does not yet locate the session's files on this disk.

        Raises OSError.
        """
        homes = {"previous": arrival.previous, "here": arrival.here}
        document = {name: home and home.to_dict() for name, home in homes.items()}
        write_atomic(self._arrival_record, json.dumps(document))
        self.arrival = arrival

    def advance(self, use: WorkerUse, *, is_current: Callable[[], bool] = lambda: True) -> bool:
        """Move the worker to the stage `use`, and return True. Raises OSError.

        Returns False instead if `is_current` fails, because the session was claimed after the caller chose that stage.
        """
        with self._lock:
            if not is_current():
                return False
            if use is WorkerUse.SPENT:
                self._record.rename(self._spent_record)  # This needs no space on a full disk.
            self.use = use
            return True


def _read_arrival(path: Path, telemetry: Telemetry) -> pod_life.Arrival | None:
    """Return the recorded arrival. Without a readable one, the pod knows only what SQL says about its disk."""
    try:
        document = json.loads(path.read_text(encoding="utf-8"))
        here = session_home_from_dict(document["here"])
        if here is None:
            raise ValueError("it describes no disk")
        return pod_life.Arrival(previous=session_home_from_dict(document["previous"]), here=here)
    except FileNotFoundError:
        return None
    except (OSError, KeyError, TypeError, ValueError) as error:
        log.warning("%s is damaged, so files from before the pod's first save cannot be recovered: %r", path, error)
        telemetry.count("oah_session_archive_failures_total")
        return None
