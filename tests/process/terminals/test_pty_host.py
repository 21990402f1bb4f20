"""Test PTY host spawning, exits, deadlines and process trees."""

import fcntl
import os
import re
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.agents.host import tree
from oah.adapters.agents.host_client.client import PtyHostClient
from oah.adapters.agents.host_client.connection import boottime
from oah.adapters.agents.host_client.orphan_cleanup import ProcessJournal, sweep
from oah.errors import AgentError, Unavailable
from oah.ports.terminal import ExitCause
from oah.testing import processes
from tests.support import eventually
from tests.support.harnesses.terminals import LONG, pty_host, read_all, read_until, sleep_argument, sleeping_pids, spec

RUNAWAYS = "setsid sleep {0} & (setsid sleep {0} &) ; (env -i setsid sleep {0} &) ; sleep {0} & echo up; sleep {0}"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PtyHostClient]:
    with pty_host(tmp_path_factory.mktemp("host")) as started:
        yield started


@pytest.fixture
def host(shared: PtyHostClient) -> Iterator[PtyHostClient]:
    yield shared
    for agent_id in shared.live_agent_ids():
        assert shared.kill(agent_id)


@pytest.fixture
def own_host(tmp_path: Path) -> Iterator[PtyHostClient]:
    """Provide a dedicated host for destructive tests."""
    with pty_host(tmp_path) as started:
        yield started


def runaways(number: int) -> tuple[str, ...]:
    """Build a command with five sleeps: foreground, background, setsid, double-forked and with an empty environment."""
    return ("bash", "-c", RUNAWAYS.format(sleep_argument(number)))


def test_program_does_not_inherit_a_signal_that_the_worker_ignores(tmp_path):
    previous = signal.signal(signal.SIGUSR2, signal.SIG_IGN)
    try:
        with pty_host(tmp_path) as host:
            output = read_all(host.spawn(spec("sh", "-c", "echo started; kill -USR2 $$; echo ignored")))
    finally:
        signal.signal(signal.SIGUSR2, previous)
    assert output.split() == [b"started"]


def test_a_program_gets_a_terminal_of_its_own_and_no_ignored_signals(host: PtyHostClient) -> None:
    script = (
        "grep -E '^Sig(Ign|Blk)' /proc/self/status; stty size; tty; ps -o pid=,sid=,tpgid= -p $$; env | sort; exit 5"
    )
    process = host.spawn(spec("bash", "-c", script, rows=33, cols=77, run_id="run_7", attempt=3))
    text = read_all(process).decode()
    notice = process.wait(LONG)
    assert notice is not None
    assert (notice.exit_code, notice.cause, notice.tree_empty) == (5, ExitCause.EXITED, True)
    # Signals 32 and 33 belong to libc and are inherited as ignored after posix_spawn, which make uses.
    ignored = int(re.findall(r"SigIgn:\t([0-9a-f]+)", text)[0], 16)
    assert ignored & ~(0b11 << 31) == 0
    assert "SigBlk:\t0000000000000000" in text
    assert "33 77" in text
    assert "/dev/pts/" in text
    assert f"{process.pid} {process.pid} {process.pid}" in " ".join(text.split())
    for entry in ("OAH_SESSION_ID=ses_1", "OAH_RUN_ID=run_7", "OAH_ATTEMPT=3", "OAH_WORKER_ID=w.1"):
        assert entry in text
    assert "PYTHON" not in text


@pytest.mark.parametrize(
    ("argv", "more", "code", "words"),
    [
        (("nonesuch-program",), {}, "program_not_found", "nonesuch-program"),
        (("/etc",), {}, "spawn_failed", "Permission denied"),
        (("/nonesuch/program",), {}, "program_not_found", "/nonesuch/program"),
        (("true",), {"cwd": "/nonesuch"}, "spawn_failed", "/nonesuch"),
        (("true", "a\0b"), {}, "spawn_failed", "NUL"),
        (("true", "a\ud800b"), {}, "spawn_failed", "Unicode"),
        (("true", "x" * 140_000), {}, "spawn_too_large", "140000"),
        (("true", "x" * 100_000, "y" * 100_000, "z" * 100_000), {}, "spawn_too_large", "262144"),
        ((), {}, "spawn_failed", "empty"),
        (("true",), {"life": -1.0}, "deadline_passed", "lease expired"),
    ],
)
def test_spawn_failure_raises_typed_error_without_leaks(
    host: PtyHostClient, argv: tuple[str, ...], more: dict[str, object], code: str, words: str
) -> None:
    with pytest.raises(AgentError, match=words) as caught:
        host.spawn(spec(*argv, **more))  # type: ignore[arg-type]
    assert caught.value.code == code
    assert host.live_agent_ids() == ()
    eventually(lambda: processes.children(host.host_pid) == [], description="no child is left")


def test_a_large_environment_passes(host: PtyHostClient) -> None:
    env = {"PATH": "/usr/bin:/bin", "A": "x" * 100_000, "B": "y" * 100_000}
    process = host.spawn(spec("bash", "-c", "echo ${#A} ${#B}", env=env))
    assert b"100000 100000" in read_all(process)


def test_exit_by_signal_and_late_output_of_a_background_job(host: PtyHostClient) -> None:
    process = host.spawn(spec("bash", "-c", "echo first; kill -9 $$"))
    assert b"first" in read_all(process)
    notice = process.wait(LONG)
    assert notice is not None
    assert notice.exit_code == -9


def test_exit_kills_remaining_descendants(host: PtyHostClient) -> None:
    script = (
        f"(setsid sleep {sleep_argument(7101)} &); (env -i setsid sleep {sleep_argument(7101)} "
        f"&); for i in 1 2 3; do echo line $i; done"
    )
    process = host.spawn(spec("bash", "-c", script))
    notice = process.wait(LONG)
    assert notice is not None
    assert (notice.exit_code, notice.tree_empty) == (0, True)
    assert sleeping_pids(7101) == []
    assert b"line 3" in read_all(process)


def test_end_of_file_is_not_exit(host: PtyHostClient) -> None:
    process = host.spawn(spec("bash", "-c", "exec </dev/null >/dev/null 2>&1; exec sleep " + sleep_argument(7102)))
    assert read_all(process) == b""
    assert process.poll() is None
    assert processes.alive(process.pid)
    assert host.kill(process.agent_id)
    assert not processes.alive(process.pid)


def test_kill_takes_the_whole_tree_however_it_forked(host: PtyHostClient) -> None:
    process = host.spawn(spec(*runaways(7103)))
    eventually(lambda: len(sleeping_pids(7103)) == 5, description="five sleeps")
    assert host.kill(process.agent_id)
    assert sleeping_pids(7103) == []
    notice = process.wait(LONG)
    assert notice is not None
    assert (notice.cause, notice.tree_empty) == (ExitCause.KILLED, True)
    assert host.kill(process.agent_id)


def test_a_tree_that_ignores_every_signal_it_can_dies_too(host: PtyHostClient) -> None:
    inner = f"(trap '' HUP TERM; setsid bash -c 'trap \"\" TERM; sleep {sleep_argument(7104)}' &)"
    script = f"trap '' HUP INT TERM QUIT; {inner}; echo up; sleep {sleep_argument(7104)}"
    process = host.spawn(spec("bash", "-c", script))
    read_until(process, b"up")
    assert host.kill(process.agent_id)
    assert sleeping_pids(7104) == []


def test_a_tree_dies_at_its_deadline_and_its_neighbour_lives(host: PtyHostClient) -> None:
    due = boottime() + 3.0
    short = host.spawn(spec(*runaways(7105), deadline_boottime=due))
    other = host.spawn(spec("sleep", sleep_argument(7106)))
    notice = short.wait(LONG)
    late = boottime() - due
    assert notice is not None
    assert (notice.cause, notice.tree_empty) == (ExitCause.DEADLINE, True)
    assert late > -0.01, "it was killed before its deadline"
    assert sleeping_pids(7105) == []
    assert processes.alive(other.pid)


def test_extending_keeps_an_agent_alive_and_is_acknowledged(host: PtyHostClient) -> None:
    process = host.spawn(spec("sleep", sleep_argument(7107), life=3.0))
    requested = boottime()
    host.extend({process.agent_id: requested + 6.0, "stranger": requested})
    eventually(lambda: host.responded_at() >= requested, description="an acknowledgement")
    notice = process.wait(LONG)
    assert notice is not None
    assert notice.cause is ExitCause.DEADLINE
    assert boottime() - requested >= 6.0


def test_deadline_extension_before_spawn_applies(host: PtyHostClient) -> None:
    requested = spec("sleep", sleep_argument(7108), life=0.5)
    host.extend({requested.agent_id: boottime() + 30.0})
    process = host.spawn(requested)
    assert process.wait(timedelta(seconds=1.0)) is None
    assert host.kill(process.agent_id)


def test_signals_reach_the_foreground_program(host: PtyHostClient) -> None:
    process = host.spawn(
        spec(
            "bash",
            "-c",
            "trap 'echo got int' INT; trap 'echo got term; exit 4' TERM; echo up; while :; do sleep 0.1; done",
        )
    )
    read_until(process, b"up")
    assert host.signal(process.agent_id, signal.SIGINT)
    read_until(process, b"got int")
    assert host.signal(process.agent_id, signal.SIGTERM)
    notice = process.wait(LONG)
    assert notice is not None
    assert notice.exit_code == 4
    assert not host.signal(process.agent_id, signal.SIGTERM)


def test_host_ignores_process_group_signals(own_host: PtyHostClient) -> None:
    pid = own_host.host_pid
    assert os.getsid(pid) == pid != os.getsid(0)
    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGTSTP):
        os.kill(pid, signum)
    process = own_host.spawn(spec("sleep", sleep_argument(7109)))
    assert processes.alive(pid)
    assert processes.alive(process.pid)


@pytest.mark.system  # Only root can read the PTY host's /proc entries.
def test_host_exposes_no_environment_or_descriptors(host: PtyHostClient) -> None:
    assert Path(f"/proc/{host.host_pid}/environ").read_bytes() == b""
    process = host.spawn(spec("sleep", sleep_argument(7110)))
    eventually(lambda: processes.state(process.pid) == "S", description="its loader has closed what it had opened")
    fds = {os.readlink(f"/proc/{process.pid}/fd/{fd}") for fd in os.listdir(f"/proc/{process.pid}/fd")}
    assert len(fds) == 1, f"an agent has its terminal and nothing else: {fds}"


@pytest.mark.system  # Only root can read the PTY host's /proc entries.
def test_a_hundred_agents_leak_no_descriptor_in_worker_or_host(own_host: PtyHostClient) -> None:
    def once() -> None:
        process = own_host.spawn(spec("true"))
        process.wait(LONG)
        read_all(process)
        process.terminal.close()

    once()
    before = processes.descriptors(os.getpid()), processes.descriptors(own_host.host_pid)
    for _ in range(100):
        once()
    # Descriptors left by earlier tests may close meanwhile, and the resource monitor opens one briefly for each sample.
    eventually(lambda: processes.descriptors(os.getpid()) <= before[0], description="no descriptor stays open")
    eventually(lambda: processes.descriptors(own_host.host_pid) <= before[1], description="the host closes its own")
    assert own_host.live_agent_ids() == ()
    assert processes.children(own_host.host_pid) == []


def test_stop_kills_all_trees(own_host: PtyHostClient) -> None:
    script = f"sleep {sleep_argument(7111)} & sleep {sleep_argument(7111)} & echo up; wait"
    spawned = [own_host.spawn(spec("bash", "-c", script, life=3600.0)) for _ in range(15)]
    for process in spawned:
        read_until(process, b"up")
    assert own_host.stop()
    assert sleeping_pids(7111) == []


def test_a_process_that_keeps_changing_its_pid_is_caught(host: PtyHostClient, tmp_path) -> None:
    """The process holds a file lock, because a scan of /proc could miss it here too."""
    lock = tmp_path / "lock"
    hopper = (
        "import os,time,sys\n"
        "import fcntl\n"
        f"fcntl.flock(os.open('{lock}', os.O_CREAT), fcntl.LOCK_EX)\n"
        "for hop in range(3000):\n"
        "    if hop == 5: print('up',flush=True)\n"
        "    time.sleep(0.02)\n"
        "    if os.fork(): os._exit(0)\n"
        "    os.setsid()\n"
    )
    process = host.spawn(
        spec("bash", "-c", f'python3 -c "{hopper}" {sleep_argument(7112)} & sleep {sleep_argument(7112)}')
    )
    read_until(process, b"up")
    assert host.kill(process.agent_id)
    eventually(lambda: sleeping_pids(7112) == [], description="the hopper is gone")
    with lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.system
def test_agent_with_other_uid_has_tty_and_dies_with_host(own_host: PtyHostClient) -> None:
    uid = 65534
    script = (
        "id -u; echo by-name > $(tty); grep -E 'NoNewPrivs|Max file locks' /proc/self/status; echo up; sleep "
        + sleep_argument(7114)
    )
    process = own_host.spawn(spec("sh", "-c", script, uid=uid, gid=uid))
    seen = read_until(process, b"up")
    assert seen.startswith(str(uid).encode())
    assert b"by-name" in seen
    assert b"NoNewPrivs:\t1" in seen
    (sleeper,) = eventually(lambda: sleeping_pids(7114))
    os.kill(own_host.host_pid, signal.SIGKILL)
    assert process.wait(LONG) is not None
    assert not processes.alive(sleeper)


def test_unacknowledged_kill_returns_false(host: PtyHostClient) -> None:
    process = host.spawn(spec("sleep", sleep_argument(7115)))
    with processes.stopped(host.host_pid):
        assert not host.kill(process.agent_id, timeout=timedelta(seconds=0.3))
        assert host.live_agent_ids() == (process.agent_id,)
    assert host.kill(process.agent_id)


def test_spawn_log_size_is_bounded(tmp_path: Path) -> None:
    incarnation = ProcessJournal(tmp_path, "w.1")
    incarnation.begin()
    incarnation.record("host", os.getpid())
    for pid in range(1_000_000, 1_005_000):
        incarnation.record("agent", pid)
        incarnation.remove(pid)
    (path,) = tmp_path.iterdir()
    assert len(path.read_text().splitlines()) < 1100
    assert str(os.getpid()) in path.read_text()
    incarnation.end()
    assert list(tmp_path.iterdir()) == []


def test_a_record_of_another_boot_is_only_removed(tmp_path: Path) -> None:
    start = tree.start_time(os.getpid())
    (tmp_path / "1.incarnation").write_text(
        f'{{"boot": "other", "block": 1}}\n{{"host": {os.getpid()}, "start": {start}}}\n'
    )
    (tmp_path / "2.incarnation").write_text("")
    assert sweep(tmp_path, limit_seconds=1).clean
    assert list(tmp_path.iterdir()) == []


def test_many_starts_at_once_do_not_confuse_the_host(tmp_path: Path) -> None:
    """Before exec, a child holds copies of its siblings' pipes. The host must get no further events for them."""
    with pty_host(tmp_path) as host:
        first = host.host_pid
        with ThreadPoolExecutor(24) as pool:
            processes = list(pool.map(lambda _: host.spawn(spec("true")), range(400)))
        assert all(process.wait(LONG) for process in processes)
        assert host.host_pid == first
        eventually(lambda: host.live_agent_ids() == (), description="all are gone")


def test_after_stop_nothing_can_be_started(tmp_path: Path) -> None:
    with pty_host(tmp_path) as host:
        host.stop()
        with pytest.raises(Unavailable) as caught:
            host.spawn(spec("true"))
        assert caught.value.code == "host_away"


def test_disarming_the_deadman_needs_the_testing_switch(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OAH_TESTING_DEADMAN_OFF", raising=False)
    with pytest.raises(Unavailable, match="OAH_TESTING_DEADMAN_OFF"):
        PtyHostClient(state_dir=tmp_path, worker_id="w.1", margin=timedelta(seconds=1), deadman_enabled=False)


def test_with_the_deadman_off_an_agent_outlives_its_deadline_loudly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("OAH_TESTING_DEADMAN_OFF", "1")
    with pty_host(tmp_path, deadman_enabled=False) as host:
        process = host.spawn(spec("sleep", sleep_argument(7113), life=0.2))
        assert process.wait(timedelta(seconds=1.0)) is None
        eventually(lambda: "THE DEADMAN IS OFF" in caplog.text, description="a loud log line")
        assert host.kill(process.agent_id)


@pytest.mark.system  # Only root can read the PTY host's /proc entries.
def test_host_works_without_site_packages(host: PtyHostClient) -> None:
    maps = Path(f"/proc/{host.host_pid}/maps").read_text()
    assert "site-packages" not in maps
    assert host.spawn(spec("true")).wait(LONG).exit_code == 0


def test_busy_terminal_reader_delays_no_acknowledgement_or_exit(own_host, monkeypatch):
    blocked, release = threading.Event(), threading.Event()
    noisy = own_host.spawn(spec("cat"))
    monkeypatch.setattr(noisy.terminal, "fill_buffer", lambda: blocked.set() or not release.wait())
    try:
        noisy.terminal.write(b"x", LONG)
        assert blocked.wait(60)
        requested = boottime()
        own_host.extend({})
        eventually(lambda: own_host.responded_at() >= requested, description="an acknowledgement")
        process = own_host.spawn(spec("echo", "last words"))
        assert process.wait(LONG).exit_code == 0
        assert b"last words" in read_all(process)
    finally:
        release.set()
