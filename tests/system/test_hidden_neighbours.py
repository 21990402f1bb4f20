"""Hiding a credential changes no other file for an agent, and swallows no write."""

import subprocess
from typing import get_args

import pytest

from oah.ports.sandbox import Mechanism
from oah.testing.stand_in import install_stand_in
from tests.support import eventually
from tests.support.harnesses.privileges import MECHANISMS, starter
from tests.support.samples.git_repos import create_repository
from tests.support.waiting import until_exists

FILES = {"job.sh": b"echo old\n", "log.txt": b"start\n", "gone": b"here\n", "sub/log.txt": b"start\n"}
CHANGES = {
    "echo 'echo edited' > job.sh": None,
    "touch draft; rm draft; sed -i s/start/replaced/ sub/log.txt; echo new > sub/added": None,
    "echo '# edited' >> .env": None,
    "sed -i s/hunter2/hunter3/ .env": None,
    "sed -i s/edited/replaced/ job.sh; sed -i s/start/replaced/ log.txt": "job.sh was replaced",
    "echo new > added; ln -s added link": "added was added",
    "ln -sf gone link; ln -sf job.sh link": "link was replaced",
    "rm gone": "gone was removed",
    "cp -r sub copy; rm -r sub; mv copy sub": "sub was replaced",
}
"""What the user does between two runs, and the reason for the restart that follows."""
READ = "LC_ALL=C ls -A1; sh job.sh; cat gone added link sub/* 2>/dev/null"
WRITTEN = ("log.txt", "sub/log.txt", "created")


def shell(script, directory):
    return subprocess.run(["sh", "-c", script], cwd=directory, capture_output=True, text=True, check=False).stdout


def read(file):
    return file.read_text() if file.exists() else ""


class Shop:
    """A checkout with a hidden file and a hidden directory, and a worker."""

    def __init__(self, root, start_fleet, mechanism):
        self.path = create_repository(root / "shop", {**FILES, ".gitignore": b".env\nvault\n"})
        shell("echo OAH_API_KEY=hunter2 > .env; mkdir vault; cp .env vault/key", self.path)
        install_stand_in(root / "d", "stand-in")
        prefix, env = MECHANISMS[mechanism]
        env = {**env, "OAH_WORKER__HIDDEN_PATHS": f"{self.path}/.env,{self.path}/vault"}
        fleet = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=env, starter=starter(prefix))
        self.client = fleet.client

    def open_session(self, agent="shell", **fields):
        return self.client.create_session(agent, **fields)["id"]

    def run(self, session, script, **options):
        return self.client.execute(f"cd {self.path}; {script}", session=session, timeout=120, **options)


def compare_warm_session_with_no_sandbox(shop, twin):
    session = shop.open_session()
    shop.run(session, "start=warm")
    for change, reason in CHANGES.items():
        for directory in (shop.path, twin):
            shell(change, directory)
        run = shop.run(session, f"{READ}; echo ${{start-cold}}; start=warm")
        assert run["output"].split() == [*shell(READ, twin).split(), "cold" if reason else "warm"], change
        expected = [f"{shop.path}/{reason}"] if reason else []
        assert [warning.partition(",")[0] for warning in run["warnings"]] == expected

        for name in WRITTEN:
            write = f"echo result >> {name}"
            if shop.run(session, write)["status"] == "completed":
                shell(write, twin)
            assert read(shop.path / name) == read(twin / name), (change, name)
    assert "result" in read(shop.path / "sub/log.txt")


def write_to_a_file_that_is_replaced_during_the_run(shop):
    session = shop.open_session()
    script = f"cd {shop.path}; touch sub/started; {until_exists(shop.path / 'sub/go')}; echo late >> log.txt"
    run = shop.client.submit(session, script)
    eventually((shop.path / "sub/started").exists, within=120)
    shell("sed -i s/e/E/ log.txt; touch sub/go", shop.path)
    has_succeeded = shop.client.wait(run, timeout=120)["status"] == "completed"
    assert has_succeeded == ("late" in read(shop.path / "log.txt"))


def attach_a_file_that_is_newer_than_the_last_run(shop):
    """The helper that reads attachments has a sandbox of its own, in which the project is sealed."""
    session = shop.open_session("stand-in", cwd=str(shop.path))
    for name in ("first", "second"):
        (shop.path / name).write_text("text")
        assert shop.run(session, "", attachments=[{"name": name}])["error"] is None


def open_the_hidden_file(shop):
    for fields in ({}, {"cwd": str(shop.path)}):
        attempts = "cat .env && echo read; echo more >> .env && echo written; true"
        assert shop.run(shop.open_session(**fields), f"({attempts}) 2>/dev/null")["output"].split() == []


def use_git_while_it_tracks_the_hidden_file(shop):
    commit = "git -c user.name=a -c user.email=a@example.com commit -qam change"
    session = shop.open_session(cwd=str(shop.path))
    for name in ("vault/key", ".env"):
        shell(f"git rm -qf --cached vault/key; git add -f {name}; {commit}; echo '# local' >> {name}", shop.path)
        error = shop.run(session, "true")["error"]
        assert (error["code"], f"git tracks {shop.path}/{name}" in error["message"]) == ("cwd_forbidden", True)
    assert shop.run(shop.open_session(), "true")["status"] == "completed"

    for cure in ("git update-index --skip-worktree .env", f"git rm -qf --sparse --cached .env; {commit}"):
        shell(cure, shop.path)
        run = shop.run(session, f"date +%N > sub/log.txt && git add -A && {commit} && git status --short")
        assert (run["status"], run["output"].strip(), run["diff"]["error"]) == ("completed", "", None), run["output"]
    assert "# local" in read(shop.path / ".env")


@pytest.mark.parametrize("mechanism", get_args(Mechanism.__value__))
def test_agent_works_beside_a_hidden_file_as_without_a_sandbox(mechanism, short_tmp, start_fleet):
    shop = Shop(short_tmp, start_fleet, mechanism)
    shell("cp -r shop twin", short_tmp)
    compare_warm_session_with_no_sandbox(shop, short_tmp / "twin")
    write_to_a_file_that_is_replaced_during_the_run(shop)
    open_the_hidden_file(shop)
    attach_a_file_that_is_newer_than_the_last_run(shop)
    use_git_while_it_tracks_the_hidden_file(shop)
