"""Find the isolation mechanism that works on this host, and prepare sandboxes with it."""

from __future__ import annotations

import contextlib
import functools
import logging
import marshal
import os
import subprocess
import sys
import tempfile
import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import oah
from oah.adapters.agents.host.sandbox import session_roots
from oah.core.policy.isolation.sandbox import PathPolicy, list_exceptions, single_out
from oah.errors import AgentError, Unavailable
from oah.ports.sandbox import Confinement, Mechanism

_LAUNCHER = (
    "import sys; sys.path.append(sys.argv[1]); "
    "from oah.adapters.agents.host.sandbox.confine import main; main(*sys.argv[2:])"
)
_PROBE_SECONDS = 60
_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class KernelSandbox:
    """Implements `Sandbox`. `homes` and `work` are the resolved roots of the sessions' directories.

    `project` is a directory whose hidden paths the mechanism cannot hide from sessions that work in it. `data` is the
    resolved data directory, and `may_move` returns whether sessions' directories may now be moved within it.
    `granted` returns the repositories that the worker's current callers have named, which sessions may write to.
    """

    mechanism: Mechanism | None
    policy: PathPolicy
    homes: tuple[Path, ...] = ()
    work: tuple[Path, ...] = ()
    project: Path | None = None
    uid: int | None = None
    gid: int | None = None
    data: str = ""
    may_move: Callable[[], bool] = lambda: False
    granted: Callable[[], Sequence[Path]] = tuple

    @property
    def has_namespaces(self) -> bool:
        """Whether programs can get a network of their own."""
        return self.mechanism in ("root namespaces", "user namespaces")

    def authorize_cwd(self, cwd: str, workspace_id: str, session_id: str) -> Path:
        """See ports.sandbox.Sandbox."""
        path = Path(session_roots.resolve(cwd))
        homes = [root / workspace_id for root in self.homes]
        for root in (*self.work, *homes):
            if root in path.parents:
                owner = path.relative_to(root).parts[0]
                # Only a worker can create a home, so its location proves which workspace a session belongs to.
                if owner == session_id or any(os.path.isdir(each / owner) for each in homes):
                    return root / owner
        if self._read_policy().hides(str(path)):
            raise AgentError(
                f"the working directory {cwd} belongs to OAH or to another workspace",
                code="cwd_forbidden",
                hint="choose another directory, or share this one with all agents in OAH_WORKER__SHARED_PATHS",
            )
        if self.project and (self.project.is_relative_to(path) or path.is_relative_to(self.project)):
            return self.project
        return Path("/")  # already accessible, so nothing is added

    def confinement(self, own: Sequence[Path]) -> Confinement | None:
        """See ports.sandbox.Sandbox."""
        policy = self._read_policy()
        if self.project in own:
            policy = policy.exposing(str(self.project))
        if self.mechanism is None:
            return None
        return Confinement(self.mechanism, policy.rules(session_roots.usual_path(str(path)) for path in own))

    @contextlib.contextmanager
    def on_one_mount(
        self, confinement: Confinement, session_id: str, directories: Sequence[Path]
    ) -> Iterator[Confinement]:
        """See ports.sandbox.Sandbox. Landlock has no mounts."""
        data, paths = self.data, [str(path) for path in directories]
        rules = single_out(confinement.rules, data)
        exceptions = list_exceptions(rules, data) if self.mechanism != "Landlock" else []
        movable = all(path in exceptions and session_roots.is_movable(data, path) for path in paths)
        if not (movable and self.may_move()):
            yield confinement
            return
        release = None
        try:
            pin = session_roots.Pin(data, session_id)
            release = weakref.finalize(pin, pin.release)  # This also runs if the worker exits with an unclosed agent.
            pin.gather(paths, [path for path in exceptions if path not in paths and os.path.exists(path)])
            confinement = replace(confinement, rules=rules, root=pin.root)
        except OSError as error:
            _warn_once(error.strerror)
        try:
            yield confinement
        finally:
            if release is not None and (failure := release()):
                _log.warning("cannot move the directories of session %s back: %s", session_id, failure)

    def wrap(
        self, argv: Sequence[str], cwd: Path, own: Sequence[Path], *, offline: bool = False
    ) -> Sequence[str] | None:
        """See ports.sandbox.Sandbox."""
        confinement = self.confinement(own)
        if confinement is None:
            return None
        launcher = _launcher(confinement, self.uid, self.gid, offline=offline and self.has_namespaces)
        return (*launcher, session_roots.usual_path(str(cwd)), *argv)

    def _read_policy(self) -> PathPolicy:
        return replace(self.policy, writable=(*self.policy.writable, *map(os.path.realpath, self.granted())))


def find_mechanism(uid: int | None, gid: int | None) -> Mechanism | None:
    """Return the best mechanism that works for agents of this user. Raises Unavailable."""
    candidates: dict[Mechanism, bool] = {
        "root namespaces": os.geteuid() == 0,
        # Root would keep its capabilities in the namespace across exec, and could remove the mounts.
        "user namespaces": (os.geteuid() if uid is None else uid) != 0,
        "Landlock": True,
    }
    return next((each for each, applies in candidates.items() if applies and _works(each, uid, gid)), None)


@functools.cache
def _works(mechanism: Mechanism, uid: int | None, gid: int | None) -> bool:
    """Try the mechanism, because seccomp, AppArmor and sysctls can each forbid what the kernel supports."""
    if sys.platform != "linux":
        return False
    try:
        with tempfile.TemporaryDirectory(prefix="oah-") as name:
            directory = Path(name).resolve()
            directory.chmod(0o755)
            secret = directory / "secret"
            secret.touch()
            secret.chmod(0o644)
            launcher = _launcher(Confinement(mechanism, {str(directory): "hidden"}), uid, gid)
            argv = (*launcher, "/", "/bin/sh", "-c", '! true < "$0"', str(secret))
            return not subprocess.run(argv, env={}, capture_output=True, timeout=_PROBE_SECONDS, check=False).returncode
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"cannot test isolation with {mechanism}: {error}", code="isolation_unavailable") from error


@functools.cache
def _warn_once(reason: str | None) -> None:
    _log.warning("a session's directories stay on separate mounts, so links between them fail: %s", reason)


def _launcher(confinement: Confinement, uid: int | None, gid: int | None, *, offline: bool = False) -> tuple[str, ...]:
    ports: list[int] | None = [] if offline else None
    encoded = marshal.dumps((confinement.mechanism, dict(confinement.rules), uid, gid, None, None, ports)).hex()
    package_root = str(Path(oah.__file__).resolve().parent.parent)
    return (os.path.realpath(sys.executable), "-I", "-S", "-c", _LAUNCHER, package_root, encoded)
