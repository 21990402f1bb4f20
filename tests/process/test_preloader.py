"""Private servers start as forks of one preloader, which serves only callers that have its own rights."""

import json
import socket
import subprocess
import sys
from contextlib import closing, suppress
from datetime import timedelta
from importlib import resources
from pathlib import Path

import pexpect
import psutil
import pytest

from oah.adapters.agents.host.sandbox.launcher_pool import Command, LauncherPool
from oah.adapters.agents.host.sandbox.mechanisms import find_mechanism
from oah.cli.preloader.link import SOCKET_FILE
from oah.cli.preloader.rights import find_peer
from oah.core.dialogue import profiles
from oah.ports.sandbox import Confinement
from tests.support import eventually
from tests.support.harnesses.laptop import find_servers
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.privileges import ORDINARY_USER

pytestmark = [pytest.mark.process, pytest.mark.expensive, pytest.mark.timeout(600)]

OAH = Path(sys.executable).with_name("oah")
WHOSE = ("--agent", "keyed", "--json", "echo is-${MY_KEY#dummy-key-of-}-in-${PWD##*/}")
ASK = """
import json, os, socket, sys
import oah
from oah.cli.preloader.fork import request_fork
request = {"installation": [sys.executable, oah.__file__], "cwd": "/", "umask": 0o77, **json.loads(sys.argv[2])}
with socket.socket(socket.AF_UNIX) as connection:
    connection.connect(sys.argv[1])
    try:
        request_fork(connection, request, [os.open(os.devnull, os.O_RDONLY)])  # The fork ends without input.
        print("forked")
    except OSError as error:
        print(error)
"""
"""A caller that skips the checks of the command's side."""


def enter_project(laptop, name):
    """Move to a new project that has a shell whose provider key is MY_KEY."""
    laptop.repository = laptop.home / name
    subprocess.run(["git", "init", "-q", laptop.repository], check=True)
    shell = (resources.files(profiles) / "shell.toml").read_text()
    keyed = shell.replace('"shell"', '"keyed"\nprovider_env = ["MY_KEY"]', 1)
    laptop.write(f"{laptop.oah('data', 'path').strip()}/{profiles.PROFILES_DIR}/keyed.toml", keyed)


def type_as(laptop, person):
    """Type a prompt with a person's key, and return its run."""
    laptop.env["MY_KEY"] = f"dummy-key-of-{person}"
    shown = laptop.type(*WHOSE)
    return json.JSONDecoder().raw_decode(shown[shown.index("{") :])[0]


def directory_of(laptop):
    return laptop.home / ".local/state/oah/projects/.preloader"


def find_preloader(laptop):
    with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(directory_of(laptop) / SOCKET_FILE))
        return psutil.Process(find_peer(connection))
    return None


def build_request(laptop, **changes):
    """Return the command of a caller that knows the token, even where its sandbox would hide it."""
    env = {name: laptop.env[name] for name in ("HOME", "LANG", "PYTHONPATH")}
    request = {"token": (directory_of(laptop) / "token").read_text(), "env": env, **changes}
    return (sys.executable, "-c", ASK, str(directory_of(laptop) / SOCKET_FILE), json.dumps(request))


def ask(laptop, prefix=(), **changes):
    return subprocess.check_output([*prefix, *build_request(laptop, **changes)], text=True).strip()


def stop_all(laptop):
    for project in laptop.home.glob("*/.git"):
        laptop.repository = project.parent
        if find_servers(laptop) or find_preloader(laptop):
            laptop.oah("down")


@pytest.fixture(scope="module")
def two_projects():
    """Return a laptop on which two people have each typed a prompt in a project, and their runs."""
    with open_laptop() as laptop:
        laptop.env |= {"PYTHONPATH": str(laptop.write("site-packages/README", "").parent)}
        try:
            enter_project(laptop, "first")
            first = type_as(laptop, "ann")
            eventually(lambda: find_preloader(laptop))
            enter_project(laptop, "second")
            yield laptop, first, type_as(laptop, "bob")
        finally:
            stop_all(laptop)


@pytest.fixture
def laptop(two_projects):
    return two_projects[0]


def test_second_project_gets_a_fork_with_its_own_key_and_data(two_projects):
    laptop, first, second = two_projects
    [server], preloader = find_servers(laptop), find_preloader(laptop)
    assert (server.ppid(), preloader.cmdline(), preloader.num_threads()) == (preloader.pid, ["oah-preloader"], 1)
    assert [run["output"].strip() for run in (first, second)] == ["is-ann-in-first", "is-bob-in-second"]
    assert len({file.read_text() for file in directory_of(laptop).parent.glob("*/admin.key")}) == 2


def holds(process, text):
    with open(f"/proc/{process.pid}/mem", "rb", buffering=0) as memory:
        for region in (each for each in process.memory_maps(grouped=False) if "w" in each.perms):
            with suppress(OSError):
                memory.seek(int(region.addr.partition("-")[0], 16))
                if text in memory.read(region.size):
                    return True
    return False


@pytest.mark.system  # Only root can read the memory of a process that hides itself.
def test_no_key_is_in_the_memory_of_the_preloader_or_of_another_fork(laptop):
    [server] = find_servers(laptop)
    assert (holds(server, b"dummy-key-of-bob"), holds(server, b"dummy-key-of-ann")) == (True, False)
    assert not holds(find_preloader(laptop), b"dummy-key-of-")


@pytest.mark.parametrize(
    ("prefix", "changes", "answer"),
    [
        ((), {}, "forked"),
        ((), {"token": "0" * 64}, "the token is wrong"),
        ((), {"env": {"TZ": "UTC+9"}}, "the caller's interpreter has other variables"),
        ((), {"installation": ["/another/python", "/another/oah"]}, "the caller has other code"),
        (("setpriv", "--no-new-privs"), {}, "the caller differs in: credentials"),
        (("prlimit", "--nofile=99"), {}, "the caller differs in: resource limits"),
        (("choom", "-n", "999", "--"), {}, "the caller differs in: priority"),
    ],
)
def test_only_a_caller_like_the_preloader_gets_a_fork(laptop, prefix, changes, answer):
    assert ask(laptop, prefix, **changes) == answer


@pytest.mark.system
@pytest.mark.parametrize("sandbox", ["Landlock", "namespaces"])
def test_agent_gets_no_fork_even_with_the_socket_and_the_token(laptop, sandbox):
    mechanism = "Landlock" if sandbox == "Landlock" else find_mechanism(None, None)
    confinement = Confinement(mechanism, {str(laptop.home / "first"): "hidden"})
    with closing(LauncherPool()) as pool:
        done = pool.run(Command(argv=build_request(laptop), confinement=confinement), timeout=timedelta(seconds=60))
    assert done.stdout.startswith((b"the caller differs in: credentials", b"the caller's rights cannot be read")), done


@pytest.mark.release
def test_stale_and_hung_preloader_is_replaced_and_a_killed_one_harms_no_server(laptop):
    """This test ends the preloader of the others, so it comes last."""
    stale, [fork] = find_preloader(laptop), find_servers(laptop)
    laptop.write("site-packages/upgraded.py", "")
    assert ask(laptop) == "the caller has other code"

    stale.suspend()
    enter_project(laptop, "third")
    assert type_as(laptop, "cat")["output"].strip() == "is-cat-in-third"
    eventually(lambda: find_preloader(laptop) not in (None, stale))
    eventually(lambda: not stale.is_running() or stale.status() == psutil.STATUS_ZOMBIE)
    assert ask(laptop) == "forked"

    assert "stopped the preloader" in laptop.run("down").stderr
    assert find_preloader(laptop) is None
    laptop.repository = laptop.home / "second"
    assert type_as(laptop, "dan")["output"].strip() == "is-dan-in-second"
    assert find_servers(laptop) == [fork]


@pytest.mark.system
def test_user_without_root_gets_a_fork_unless_the_setting_is_off():
    script = f"""
    run() {{ mkdir ~/$1; cd ~/$1; {OAH} exec --agent exec true || exit; }}
    run first; run second; OAH_PRELOAD=0 run third; exit"""
    with open_laptop() as laptop:
        shell = (*ORDINARY_USER, "bash", "-mc", script)
        try:
            with pexpect.spawn(shell[0], list(shell[1:]), env=laptop.env, cwd=laptop.home, timeout=400) as terminal:
                shown = terminal.read()
                assert terminal.wait() == 0, shown
            forked = {}
            for name in ("first", "second", "third"):
                laptop.repository = laptop.home / name
                forked[name] = [server.ppid() == find_preloader(laptop).pid for server in find_servers(laptop)]
            assert forked == {"first": [False], "second": [True], "third": [False]}
        finally:
            for project in filter(Path.exists, (laptop.home / name for name in ("first", "second", "third"))):
                laptop.repository = project
                laptop.oah("down")
