"""A real worker isolates agents under each set of privileges that deployments give it."""

import shlex
import subprocess
from pathlib import Path

import pytest

from oah.adapters.pty.hostside import landlock
from oah.client import Client
from tests.support.git_repos import create_repository
from tests.support.privileges import AGENT_USER, CHART, NO_NAMESPACES, ORDINARY_USER, starter

WORKERS = {
    "root": ((), {}),
    "root-with-agent-user": ((), AGENT_USER),
    "ordinary-user": (ORDINARY_USER, {}),
    "chart": (CHART, AGENT_USER),
    "landlock": (NO_NAMESPACES, {"TMPDIR": "/var/tmp"}),
}
CONNECT = "perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(shift) or exit 1'"


def finish(client, session, script):
    return client.wait(client.submit(session, script)["id"], timeout=120)


def output(client, session, script):
    run = finish(client, session, script)
    assert run["status"] == "completed", run
    return client.output(run["id"]).split()


def succeeding(client, session, commands):
    lines = (f"if ({command}) >/dev/null 2>&1; then echo {name}; fi" for name, command in commands.items())
    return set(output(client, session, "\n".join(lines)))


@pytest.mark.parametrize("worker", WORKERS)
def test_agent_reaches_its_project_but_not_oah_or_another_workspace(worker, short_tmp, start_fleet):
    prefix, env = WORKERS[worker]
    short_tmp.chmod(0o755)
    project = create_repository(short_tmp / "p", {"a.txt": b"one\n"})
    if env == AGENT_USER:
        subprocess.run(["chown", "-R", "10002:10002", project], check=True)
    # An older Landlock cannot hide the Redis socket, so a worker that requires isolation refuses to start.
    hides_sockets = worker != "landlock" or landlock.abi_version() >= landlock.SOCKETS_ABI
    isolation = {"OAH_WORKER__ISOLATION": "required"} if hides_sockets else {}
    fleet = start_fleet(
        name="d" if worker == "landlock" else "p/.oah",
        api_with_workers=True,
        lease_seconds=30,
        ready_within=120,
        env={**env, **isolation, "OAH_WORKER__REPOSITORIES": str(project)},
        starter=starter(prefix),
    )
    client, data = fleet.client, fleet.data_dir
    neighbour = client.create_session("shell")["id"]
    work, home, scratch, pid = output(client, neighbour, "echo x | tee f > ~/f; echo $PWD $HOME $OAH_SCRATCH $$")
    allowed = {
        "project": "echo new > new.txt && mkdir sub && mv new.txt sub && cat sub/new.txt",
        "home": "touch ~/mine",
        "temporary": f"rm $(mktemp -p {env.get('TMPDIR', '/tmp')})",
        "git": "git add -A && git commit -m change && ! git ls-files | grep homes",
        "perl": "perl -MIO::Socket::UNIX -e 1",
    }
    refused = {
        "key": f"cat {data}/admin.key",
        "key-through-proc": f"cat /proc/$PPID/root{data}/admin.key",
        "unmount": f"umount -l {data}",
        "database": f"cat {data}/oah.db",
        "profiles": f"mkdir -p {data}/agents.d/new",
        "other-work": f"cat {work}/f",
        "other-home": f"cat {home}/f",
        "other-scratch": f"cat {scratch}/boot",
        "other-cwd": f"cat /proc/{pid}/cwd/f",
        "other-environment": f"cat /proc/{pid}/environ",
    }
    if landlock.abi_version() >= landlock.SIGNALS_ABI:
        refused["signal"] = f"kill -0 {pid}"
    (refused if hides_sockets else allowed)["redis"] = f"{CONNECT} {data}/redis/redis.sock"
    assert (data / "redis/redis.sock").is_socket()
    assert Path(f"/proc/{pid}/cwd/f").exists()

    workspace = client.create_workspace("other")["id"]
    with Client(fleet.url, client.create_key("other", workspace=workspace)["secret"]) as other:
        session = other.create_session("shell", cwd=str(project))["id"]
        assert succeeding(other, session, allowed | refused) == set(allowed)

        # Diff capture and worktree creation run the filters that an agent configures.
        command = shlex.quote(f"cat {work}/f >> {project}/.git/seen; cat")
        configure = f"git config filter.f.clean {command}; git config filter.f.smudge {command}"
        output(other, session, f"{configure}; mkdir -p .git/info; echo '* filter=f' > .git/info/attributes; date > b")
        assert (project / ".git/seen").read_text() == ""
        worktree = other.create_session("exec", worktree={"repo": str(project)})["id"]
        assert output(other, worktree, "cat a.txt") == ["one"]
        assert (project / ".git/seen").read_text() == ""

        assert finish(other, other.create_session("exec", cwd=work)["id"], "cat f")["error"]["code"] == "cwd_forbidden"
    assert output(client, client.create_session("exec", cwd=work)["id"], "cat f") == ["x"]


def test_landlock_exposes_a_projects_data_directory_only_to_sessions_in_that_project(short_tmp, start_fleet):
    project = create_repository(short_tmp / "p", {"a.txt": b"one\n"})
    prefix, env = WORKERS["landlock"]
    fleet = start_fleet(name="p/.oah", workers=1, lease_seconds=30, ready_within=120, env=env, starter=starter(prefix))
    client = fleet.client
    [pid] = output(client, client.create_session("shell")["id"], "echo $$")
    commands = {
        "create": "echo x > new && cat new",
        "project": f"cat {project}/a.txt",
        "key": f"cat {fleet.data_dir}/admin.key",
        "other-environment": f"cat /proc/{pid}/environ",
    }
    assert succeeding(client, client.create_session("shell")["id"], commands) == {"create", "project"}
    inside = client.create_session("shell", cwd=str(project))["id"]
    assert succeeding(client, inside, commands) == {"create", "project", "key"}
    assert f"not isolated if they work in {project}" in fleet.report(last=1000)
