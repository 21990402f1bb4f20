"""On real Gitea, a script's change goes from its preview to closed pull requests, and a schedule keeps one current.

`OAH_TEST_FULL` makes it 30 repositories. `OAH_TEST_PICTURES` names a directory for screenshots and the terminal's text.
"""

import json
import os
import socket
import socketserver
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import pexpect
import pytest
from playwright.sync_api import expect

from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import repair_agent
from tests.support.harnesses.console import DESKTOP, check_accessibility, chromium, install_axe
from tests.support.plugins.ordering import FULL
from tests.support.plugins.warm import warm
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(1500)

PICTURES = os.environ.get("OAH_TEST_PICTURES")
SPECIAL = ("archived", "current", "failing", "merged", "red", "rejected", "trunk")
NAMES = [f"svc-{each}" for each in (*SPECIAL, *range(10, 33 if FULL else 11))]
START = ("start", "py313", "sed -i s/3.12/3.13/ .python-version", "--repo", "svc-*", "--agent", "shell")


def wait_for(condition, description):
    return eventually(condition, within=400, every=0.5, description=description)


@contextmanager
def limiting_proxy(port, limited):
    """Forward a loopback port, but answer each request that starts with an entry of `limited` with one 429."""

    def copy(source, target):
        with suppress(OSError):
            while data := source.recv(65536):
                if found := next((each for each in limited if data.startswith(each)), None):
                    limited.remove(found)
                    source.sendall(
                        b"HTTP/1.1 429 Limited\r\nRetry-After: 2\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                    )
                    break
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection(("127.0.0.1", port)) as upstream:
                threading.Thread(target=copy, args=(self.request, upstream), daemon=True).start()
                copy(upstream, self.request)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


class Company:
    """The repositories, their people and the user's terminal."""

    def __init__(self, gitea, fleet, origin):
        self.gitea, self.fleet, self.client = gitea, fleet, fleet.client
        self.repos = {name: self._create(name, origin) for name in NAMES}

    def _create(self, name, origin):
        repo = self.gitea.create({".python-version": b"3.13\n" if name == "svc-current" else b"3.12\n"})
        if name == "svc-trunk":
            repo.git("push", "-q", "origin", "main:trunk")
            wait_for(
                lambda: self.send(repo, "PATCH", "", default_branch="trunk").json()["default_branch"] == "trunk", name
            )
        check = "! grep 3.13 .python-version" if name == "svc-failing" else "true"
        self.client.set_repository(name, repo.url.replace(self.gitea.url, origin), secret="GIT", check=check)
        self.client.watch_repository(name, session={"agent": "coder"})
        if name == "svc-archived":
            self.send(repo, "PATCH", "", archived=True).raise_for_status()
        return repo

    def send(self, repo, method, path, **body):
        return self.gitea.http.request(method, f"/repos/bot/{repo.name}{path}", json=body or None)

    def pulls(self, name, branch="py313"):
        found = [each for each in self.repos[name].pull_requests() if each["head"]["label"].startswith(branch)]
        return sorted(found, key=lambda each: each["number"])

    def merge(self, name, branch="py313"):
        path = f"/pulls/{self.pulls(name, branch)[-1]['number']}/merge"
        wait_for(lambda: self.send(self.repos[name], "POST", path, Do="squash").is_success, "the merge")

    def reject(self, name, branch="py313"):
        path = f"/pulls/{self.pulls(name, branch)[-1]['number']}"
        self.send(self.repos[name], "PATCH", path, state="closed").raise_for_status()

    def report(self, name, state, branch="py313"):
        repo, pull = self.repos[name], self.pulls(name, branch)[-1]
        head = repo.git("ls-remote", "origin", f"refs/heads/{pull['head']['label']}").split()[0]
        self.send(repo, "POST", f"/statuses/{head}", context="ci", state=state).raise_for_status()

    def rows(self, change="py313"):
        return {each["repository"]: each for each in self.client.change(change)["items"]}

    def await_row(self, name, change="py313", **fields):
        wait_for(lambda: fields.items() <= self.rows(change)[name].items(), f"{name} to have {fields}")

    def await_repair(self, name, change="py313"):
        def is_repaired():
            row = self.rows(change)[name]
            return row["repair_session_id"] == row["diff_session_id"] and row["state"] == "open"

        wait_for(is_repaired, "the repair")

    def spawn(self, *words):
        env = {"PATH": os.environ["PATH"], "OAH_API_URL": self.fleet.url, "OAH_API_KEY": self.fleet.key}
        env |= {"TERM": "xterm", "LANG": "C.UTF-8", "NO_COLOR": "1", "HOME": str(self.fleet.data_dir)}
        command = str(Path(sys.executable).with_name("oah"))
        return pexpect.spawn(command, list(words), env=env, encoding="utf-8", timeout=900, dimensions=(50, 120))

    def type(self, *words, confirms=False, code=0):
        """Run a command in a terminal, and return what that shows."""
        shown = ""
        with self.spawn(*words) as terminal:
            if confirms:
                terminal.expect_exact("[y/N]: ")
                shown = terminal.before + terminal.after
                terminal.sendline("y")
            shown += terminal.read()
            assert terminal.wait() == code, shown
        if PICTURES:
            with open(f"{PICTURES}/terminal.txt", "a") as file:
                file.write(f"$ oah {' '.join(words)}\r\n{shown}")
        return shown


@pytest.fixture
def limited():
    return []


@pytest.fixture
def company(short_tmp, limited):
    (short_tmp / "agents.d").mkdir()
    argv = json.dumps([sys.executable, "-I", "-S", repair_agent.__file__])
    (short_tmp / "agents.d/coder.toml").write_text(f'kind = "acp"\nargv = {argv}\n')
    with gitea_server() as gitea, limiting_proxy(int(gitea.url.rpartition(":")[2]), limited) as origin:
        env = {"OAH_SECRETS_KEY": "dummy-" * 8, "OAH_WORKER__REPOSITORIES": origin, "OAH_WATCH__POLL_SECONDS": "2"}
        env["OAH_WORKER__PRESSURE__LOAD"] = "0"
        with Fleet(short_tmp, workers=1, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet:
            fleet.client.set_secret("GIT", gitea.token)
            yield Company(gitea, fleet, origin)


def inspect_console(company, tmp_path):
    with chromium() as browser:
        expect.set_options(timeout=90_000)
        page = browser.new_page(base_url=f"{company.fleet.url}/console/", viewport=DESKTOP)
        link = next(each for each in company.type("console", "--no-open").split() if "/console/" in each)
        with page.expect_response("**/v1/workspaces"):
            page.goto(link)
        page.get_by_role("link", name="Changes").click()
        page.get_by_role("link", name="py313").click()
        expect(page.locator("tbody tr")).to_have_count(len(NAMES))
        expect(page.locator("tr", has_text="svc-10")).to_contain_text("1 failed")
        assert check_accessibility(page, install_axe(tmp_path), picture=PICTURES and f"{PICTURES}/change") == []
        page.get_by_label("State").select_option("needs_you")
        expect(page.locator("tbody tr")).to_contain_text(["svc-10", "svc-archived", "svc-failing"])
        page.locator("tr", has_text="svc-10").get_by_role("link", name="2 files").click()
        expect(page.get_by_text(".python-version").first).to_be_visible()
        assert page.page_errors() == []


def test_schedule_keeps_one_pull_request_current(company):
    names = ("svc-red", "svc-merged", "svc-rejected")
    options = ("--change", "deps", "--repo", ",".join(names), "--agent", "shell", "--pr")
    company.type("schedule", "create", "weekly", "@weekly", "cp week lock", *options)

    def fire(week):
        for name in names:
            company.repos[name].push_as_person("main", "week", f"{week}\n")
        company.type("schedule", "trigger", "weekly")
        company.type("change", "show", "deps", "--wait")
        return [[each["state"] for each in company.pulls(name, "deps")] for name in names]

    assert fire(1) == [["open"]] * 3
    company.merge("svc-merged", "deps")
    company.reject("svc-rejected", "deps")
    company.report("svc-red", "failure", "deps")
    company.await_repair("svc-red", "deps")
    assert fire(2) == fire(3) == [["open"], ["closed", "open"], ["closed"]]
    repo = company.repos["svc-red"]
    repo.git("fetch", "-q")
    assert repo.git("diff", "--name-only", "origin/main", "origin/deps").split() == ["fix", "lock"]
    assert repo.git("show", "origin/deps:lock") == "3"


def test_one_change_reaches_every_repository_and_ends_with_its_pull_requests(company, limited, tmp_path):
    with company.spawn("change", *START, "--yes", "--wait") as interrupted:
        wait_for(lambda: company.client.runs(limit=1), "the first run")
        interrupted.kill(9)
    shown = company.type("change", *START, "--yes", "--wait", code=1)
    assert f"{len(NAMES)} repositories: 1 failed, {len(NAMES) - 2} ready, 1 no change" in shown
    assert len(company.client.runs()) == len(NAMES)
    assert company.type("change", "diff", "py313").count("+3.13") == 1

    limited.append(f"POST /api/v1/repos/bot/{company.repos['svc-10'].name}/pulls ".encode())
    assert "This repo is archived" in company.type("change", "publish", "py313", "--wait", code=1)
    without = {"svc-archived", "svc-current", "svc-failing"}
    assert ({name: len(company.pulls(name)) for name in NAMES}, limited) == (
        {n: int(n not in without) for n in NAMES},
        [],
    )
    assert company.pulls("svc-trunk")[0]["base"]["ref"] == "trunk"

    company.merge("svc-merged")
    company.reject("svc-rejected")
    company.report("svc-red", "failure")
    company.await_repair("svc-red")
    company.await_row("svc-merged", state="merged")
    company.await_row("svc-rejected", state="rejected")
    shown = company.type("change", "start", "py313", "echo 3.13 > runtime", "--pr", "--wait", confirms=True, code=1)
    assert f"{len(NAMES) - 2} to amend, 2 skipped" in shown

    company.type("change", "stop", "py313")
    runs = len(company.client.runs())
    company.report("svc-red", "success")
    company.report("svc-10", "failure")
    wait_for(lambda: company.client.change("py313")["totals"]["failed_checks"] == 1, "the failed check")
    company.type("change", "show", "py313")
    inspect_console(company, tmp_path)
    assert len(company.client.runs()) == runs

    assert "unpublished work in svc-archived, svc-failing" in company.type("change", "close", "py313", confirms=True)
    assert [[each["state"] for each in company.pulls(name)] for name in NAMES] == [
        ["closed"] * (name not in ("svc-archived", "svc-failing")) for name in NAMES
    ]
    assert company.client.sessions(state="open") == []
