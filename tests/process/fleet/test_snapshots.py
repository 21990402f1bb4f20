"""Session files on a fleet with separate disks, and forks on a laptop."""

import shutil
import tempfile

import pytest

from oah.cli.doctor.files import examine_files
from oah.errors import Conflict, NotFound
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import run_cli, short_directory
from tests.support import eventually
from tests.support.harnesses.moving_session import shell
from tests.support.harnesses.small_disks import DISK_MIB, FIRST, SECOND, WORKERS, complete, disk, small_disk_fleet
from tests.support.plugins.warm import warm

pytestmark = pytest.mark.timeout(240)


@pytest.fixture(scope="module")
def opened(postgres_server):
    with small_disk_fleet(postgres_server, OAH_HOME_WAIT_SECONDS="6", OAH_WORKER__HEARTBEAT_SECONDS="1") as arena:
        yield arena


@pytest.fixture
def arena(opened):
    opened.only(FIRST)
    return opened


def output(arena, session, script):
    return complete(arena, session, script)["result"].split()


def codes(document):
    return [each["code"] for each in document["file_warnings"]]


def test_session_prefers_its_host_but_does_not_wait_for_a_busy_one(arena):
    session = arena.session("exec")
    turn = "echo $OAH_WORKER_ID >> workers; cat workers"
    complete(arena, session, turn)
    busy = [arena.submit(arena.session("exec"), "sleep 200") for _ in range(2)]
    eventually(lambda: all(arena.run(run)["status"] == "running" for run in busy), within=30)
    arena.only(*WORKERS)
    complete(arena, session, turn)
    for run in busy:
        arena.fleet.client.cancel(run, force=True)
    arena.wait_done(*busy)
    workers = [output(arena, session, turn) for _ in range(5)][-1]
    assert [arena.fleet.worker_of(each) for each in workers] == [FIRST] + [SECOND] * 6


def test_session_is_held_instead_of_starting_on_older_files(arena):
    client, session = arena.fleet.client, arena.session()
    complete(arena, session, "echo saved > notes")
    oversized = complete(arena, session, "echo unsaved > notes; truncate -s 3G sparse")
    assert codes(client.run(oversized["id"])) == codes(client.session(session)) == ["files_not_saved"]
    assert [each.check for each in examine_files(client) if session in each.message] == ["files_not_saved"]
    arena.only(SECOND)
    run = arena.submit(session, "cat notes")
    arena.wait(
        lambda: client.session(session)["holds"] and client.run(run)["status"] == "queued",
        run,
        within=40,
        description="a hold",
    )
    assert codes(client.session(session)) == ["session_held"]
    client.resume_session(session)
    assert arena.wait_done(run)[0]["result"].split() == ["saved"]
    assert codes(client.run(run)) == ["session_held", "files_outdated"]
    assert codes(client.run(complete(arena, session, "true")["id"])) == []
    assert codes(client.session(session)) == ["files_outdated"]


def test_held_session_continues_when_its_host_returns(arena):
    client, (session, paused) = arena.fleet.client, (arena.session(), arena.session())
    for each in (session, paused):
        complete(arena, each, "echo unsaved > notes; truncate -s 3G sparse")
    arena.only(SECOND)
    runs = [arena.submit(each, "cat notes; rm sparse") for each in (session, paused)]

    def read_reasons():
        reasons = [client.run(run)["wait_reason"] or {} for run in runs]
        return all(each.get("code") == "session_held" for each in reasons) and reasons

    message = eventually(read_reasons, within=60)[0]["message"]
    assert "start a worker on" in message and f"oah session resume {session}" in message
    client.pause_session(paused)
    arena.only(*WORKERS)
    assert arena.wait_done(runs[0], within=90)[0]["result"].split() == ["unsaved"]
    assert (codes(client.session(session)), client.run(runs[1])["status"]) == ([], "queued")
    client.resume_session(paused)
    assert arena.wait_done(runs[1])[0]["result"].split() == ["unsaved"]


def test_forced_cancel_leaves_git_usable(arena):
    session = arena.session()
    hook = "printf '#!/bin/sh\\ntouch waiting; sleep 200' > .git/hooks/pre-commit; chmod +x .git/hooks/pre-commit"
    complete(arena, session, f"git init -q; echo 1 > file; git add file; echo 2 > file; {hook}")
    run, work = arena.submit(session, "git commit -am slow"), disk(arena, FIRST) / "work" / session
    eventually((work / "waiting").exists, within=30)
    assert (work / ".git" / "index.lock").exists()
    arena.fleet.client.cancel(run, force=True)
    assert output(arena, session, "git add file && git show :file") == ["2"]


def test_temporary_directory_is_private_and_lasts_between_runs(arena):
    session = arena.session("exec")
    [path] = output(arena, session, "mktemp")
    probe = f"cat {path} 2> /dev/null && echo readable || echo hidden"
    assert (output(arena, session, probe), output(arena, arena.session("exec"), probe)) == (["readable"], ["hidden"])


def test_temporary_file_can_be_renamed_into_the_users_directory(arena):
    with tempfile.TemporaryDirectory(dir="/tmp") as project:
        session = arena.fleet.client.create_session("exec", cwd=project)["id"]
        assert output(arena, session, """perl -e 'rename shift, "saved" or die $!' $(mktemp) && ls""") == ["saved"]


def test_new_session_gets_the_space_of_warm_agents_before_it_starts(arena):
    *earlier, new = (arena.session() for _ in range(5))
    for session in earlier:
        complete(arena, session, "yes | head -c 4M > data")
    with tempfile.TemporaryFile(dir=disk(arena, FIRST), buffering=0) as filler:
        filler.write(bytes(shutil.disk_usage(disk(arena, FIRST)).free - (3 << 20)))
        assert output(arena, new, "yes | head -c 8M > data; wc -c < data; rm data") == [str(8 << 20)]
    assert output(arena, earlier[0], "wc -c < data") == [str(4 << 20)]


def test_worker_completes_sessions_that_total_ten_times_its_disk(arena):
    sessions = [arena.session() for _ in range(DISK_MIB * 10 // 4)]
    runs = arena.submit_all([(each, "yes $OAH_SESSION_ID | head -c 4M > data; echo kept > note") for each in sessions])
    rows = arena.wait_done(*runs, within=200)
    assert {(row["status"], row["result"].strip(), row["error_message"]) for row in rows} == {("completed", "", None)}
    assert not any(codes(row["report"]) for row in rows)
    assert not (disk(arena, FIRST) / "work" / sessions[0]).exists()
    assert arena.fleet.client.download_file(sessions[0], "note") == b"kept\n"
    assert output(arena, sessions[0], "head -1 data; wc -c < data") == [sessions[0], str(4 << 20)]


def test_draining_worker_saves_an_interrupted_turn(arena):
    session = arena.session()
    run = arena.submit(session, "echo $OAH_ATTEMPT >> attempts; [ $OAH_ATTEMPT != 1 ] || sleep 200; cat attempts")
    eventually((disk(arena, FIRST) / "work" / session / "attempts").exists, within=30)
    arena.only(*WORKERS)
    arena.fleet.client.drain(FIRST, deadline_seconds=0, then="requeue", stay=True)
    assert arena.wait_done(run)[0]["result"].split() == ["1", "2"]
    assert arena.attempts(run)[-1]["worker_id"].startswith(SECOND)


def test_fork_includes_pending_uploads_unless_it_names_a_run(arena):
    client, session = arena.fleet.client, arena.session("exec")
    run = complete(arena, session, "touch saved")
    client.upload_file(session, "uploaded", b"data")
    latest, earlier = (client.fork_session(session, run_id=each)["id"] for each in (None, run["id"]))
    assert output(arena, latest, "ls") == output(arena, session, "ls") == ["saved", "uploaded"]
    assert output(arena, earlier, "ls") == ["saved"]


def test_fork_with_default_storage_settings():
    with (
        short_directory() as root,
        Fleet(
            root / "d", workers=1, lease_seconds=30, starter=warm(), env={"OAH_WORKER__REPOSITORIES": f'["{root}/r"]'}
        ) as fleet,
    ):
        client = fleet.client

        def run(session, script):
            submitted = client.submit(session, script)["id"]
            assert client.wait(submitted, timeout=60)["status"] == "completed", client.run(submitted)
            return submitted, client.output(submitted).split()

        shell(root, "git init -q r; git -C r commit -q --allow-empty -m base")
        source = client.create_session("shell", worktree={"repo": f"{root}/r"})["id"]
        good, _ = run(source, "echo good > file; git add file; git commit -qm good; echo talk > ~/talk")
        run(source, "echo bad > file; git commit -qam bad; rm ~/talk")
        client.close_session(source)
        fork = run_cli(
            root, "session", "fork", source, "--run", good, OAH_API_URL=fleet.url, OAH_API_KEY=fleet.key
        ).strip()
        assert client.download_file(fork, "file") == b"good\n"
        assert run(fork, "cat file ~/talk; git log --format=%s")[1] == ["good", "talk", "good", "base"]
        assert (client.session(fork)["forked_from"], client.session(fork)["branch"]) == (source, f"oah/{fork}")

        latest = {client.fork_session(source, idempotency_key="once")["id"] for _ in range(2)}
        assert [client.download_file(each, "file") for each in latest] == [b"bad\n"]
        assert {path.name for path in (root / "d" / "blobs" / "homes").iterdir()} == {source, fork, *latest}
        with pytest.raises(NotFound, match="does not belong"):
            client.fork_session(fork, run_id=good)
        with pytest.raises(Conflict, match="has not finished"):
            client.fork_session(fork, run_id=client.submit(fork, "sleep 200")["id"])
        client.close_session(fork, cancel=True)
        with pytest.raises(Conflict, match="does not own"):
            client.fork_session(client.create_session("shell", cwd=str(root))["id"])
