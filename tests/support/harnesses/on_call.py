"""A split deployment with Prometheus, and an operator who has only its alerts, runbooks and overview."""

import math
import os
import re
import shlex
import subprocess
import sys
import time
from collections import Counter
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import httpx
import pytest
import yaml

from oah.cli.supervisor.stack import free_port
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.dashboards.reader import find_query, read_stats, save_dashboards
from tests.support.harnesses.console import chromium
from tests.support.harnesses.store_driver import RawDatabase
from tests.support.plugins.warm import warm
from tests.support.servers.prometheus import RULES, run_prometheus
from tests.support.servers.servers_redis import RealServer, valkey_binary
from tests.support.source import ROOT

VALID_KEY = "valid-key"
PROFILE = 'name = "coder"\nkind = "acp"\nargv = ["coder"]\nprovider_env = ["MODEL_API_KEY"]\n'
SETTINGS = {"OAH_BREAKER_SECONDS": "1800", "OAH_SECRETS_KEY": "dummy-" * 8}


def wait_for(probe):
    return eventually(probe, within=60, every=1)


def read_runbook(alert):
    """Return the commands in the first shell block of the runbook to which an alert links."""
    page, anchor = alert["annotations"]["runbook_url"].split("#")
    section = re.search(rf"^## {anchor}\n(.*?)(?=^## |\Z)", (ROOT / page).read_text(), re.I | re.M | re.S)[1]
    return [line.split("#")[0].strip() for line in re.search(r"```sh\n(.*?)```", section, re.S)[1].splitlines()]


def fill_in(command, labels, output):
    """Replace a command's placeholders with the alert's labels, and any others from an earlier command's output."""
    words = [labels.get(word.lower(), word) if word.isupper() else word for word in command.split()]
    is_open = [word.isupper() and word not in labels.values() for word in words]
    if not any(is_open):
        return " ".join(words)
    pattern = " ".join(r"[^;\n]+?" if gap else re.escape(word) for word, gap in zip(words, is_open, strict=True))
    match = re.search(rf"{pattern}(?=;|\)?$)", output, re.M)
    assert match, f"no earlier command has printed '{' '.join(words)}':\n{output}"
    return match[0]


class Programs:
    """Each worker's own programs, and the state of the agent's provider."""

    def __init__(self, directory):
        self.directory = directory
        self.provider = directory / "provider"
        directory.mkdir()
        self.provider.write_text("")

    def install(self, worker, name, script):
        path = self.directory / worker / name
        path.parent.mkdir(exist_ok=True)
        path.with_suffix(".new").write_text(f"#!/bin/sh\n{script}\n")
        path.with_suffix(".new").chmod(0o755)
        return path.with_suffix(".new").replace(path)

    def install_agent(self, worker):
        agent = ROOT / "tests/support/agents/billed_agent.py"
        return self.install(worker, "coder", f"exec {sys.executable} -S {agent} {self.provider}")


class Drill:
    def __init__(self, fleet, http, prometheus, programs, database_url, directory):
        self.fleet = fleet
        self.client = fleet.client
        self.http = http
        self.prometheus = prometheus
        self.programs = programs
        self.database = RawDatabase(database_url)
        self.directory = directory
        self.began = time.time()

    def submit(self, count, *, workspace="shop", agent="coder", text="work", **options):
        """Submit runs, each in a new session."""
        env = {"MODEL_API_KEY": {"secret": "MODEL_KEY"}}
        sessions = [self.client.create_session(agent, workspace=workspace, env=env, **options) for _ in range(count)]
        return [self.client.submit(session, text) for session in sessions]

    def submit_backlog(self, count, **options):
        """Queue all runs before the first one starts."""
        self.client.pause("workspace", "shop")
        runs = self.submit(count, **options)
        self.client.resume("workspace", "shop")
        return runs

    def wait_for_statuses(self, runs):
        return {self.client.wait(run, timeout=180)["status"] for run in runs}

    def expect_completed(self, runs):
        assert self.wait_for_statuses(runs) == {"completed"}

    def run(self, command, stdin=""):
        """Run a command that has only the API's address and a key."""
        env = {"OAH_API_URL": self.fleet.url, "OAH_API_KEY": self.fleet.key, "HOME": str(self.directory)}
        env["PATH"] = str(Path(sys.executable).parent)
        options = {"env": env, "cwd": self.directory, "capture_output": True, "text": True, "timeout": 180}
        result = subprocess.run(shlex.split(command), input=stdin, **options)
        print(f"$ {command}\n{result.stdout}{result.stderr}")
        assert result.returncode in ((0, 1) if command == "oah doctor" else (0,)), command
        return result.stdout

    def list_alerts(self):
        return [each for each in self.prometheus.get("alerts")["alerts"] if each["state"] == "firing"]

    def expect_alert(self, name, **labels):
        """Wait until this is the only alert and the overview shows the incident. Return the alert."""

        def find_only_alert():
            alerts = self.list_alerts()
            assert [each["labels"]["alertname"] for each in alerts] == [name]
            return alerts[0]

        wait_for(find_only_alert)
        self.expect_true_overview()
        alert = wait_for(find_only_alert)
        self.expect_one_cause()
        assert alert["labels"].items() >= labels.items()
        assert all(value in alert["annotations"]["summary"] for value in labels.values())
        save_dashboards(self.prometheus, self.directory / "incident", self.began)
        return alert

    def expect_one_cause(self):
        """The doctor, `oah top` and the console show the API's only problem, with its cause and its cure."""

        def generalize(text):
            """Counts and ages change between the readings, and `oah top` wraps its lines."""
            return re.sub(r"[\d\s]+", "", text).lower()

        def all_agree():
            problems = self.get("problems")["items"]
            assert len(problems) == 1, problems
            [problem] = problems
            for text in (self.run("oah doctor"), self.run("oah top --once"), page.get_by_role("main").inner_text()):
                for part in (problem["summary"], *problem["commands"]):
                    assert generalize(part) in generalize(text), f"{part!r} is not in:\n{text}"
            return problems

        with chromium() as browser:
            page = browser.new_page()
            page.set_default_timeout(180_000)
            page.goto(self.run("oah console --no-open").strip())
            page.locator("a.problem").first.wait_for()
            wait_for(all_agree)

    def follow_runbook(self, alert, *, repair=lambda: None, stdin=""):
        """Run the runbook's commands. The first finds the cause, and `repair` is then any work outside OAH."""
        first, *others = read_runbook(alert)
        assert len(others) <= 2
        output = self.run(fill_in(first, alert["labels"], ""))
        repair()
        for command in others:
            self.run(fill_in(command, alert["labels"], output), stdin)

    def expect_recovery(self, runs):
        wait_for(lambda: self.wait_for_statuses(runs) == {"completed"})
        wait_for(lambda: not self.list_alerts() and not self.get("problems")["items"])
        self.expect_true_overview()
        save_dashboards(self.prometheus, self.directory / "recovered", self.began)

    def get(self, path):
        return self.http.get(path).raise_for_status().json()

    def read_api(self):
        """Compute the overview's figures from the API. The audit log has the failures that were requeued."""
        statuses = Counter(run["status"] for run in self.client.runs())
        requeues = self.get("audit?action=run.requeued&limit=500")["items"]
        statuses.update(each["data"]["previous_status"] for each in requeues)
        finished = statuses["completed"] + statuses["failed"]
        pools = self.client.pools()
        holds = [each["held"] for each in self.get("problems")["items"] if each["held"]]
        waits = [time.time() - datetime.fromisoformat(each["since"]).timestamp() for each in holds]
        waits += [pool["oldest_wait_seconds"] for pool in pools]
        return {
            "Leader": 1,
            "Success rate": pytest.approx(statuses["completed"] / finished if finished else math.nan, nan_ok=True),
            "Completed runs": statuses["completed"],
            "Failed runs": statuses["failed"],
            "Queued runs": statuses["queued"],
            "Longest wait": pytest.approx(max(waits, default=0), abs=15),
            "Held runs": sum(each["runs"] for each in holds),
            "Free slots": sum(pool["idle_slots"] for pool in pools),
            "Cost": sum(each["usage"]["cost_usd"] or 0 for each in self.get("usage")["items"]),
        }

    def expect_true_overview(self):
        def overview_equals_api():
            expected = self.read_api()
            shown = read_stats(self.prometheus)
            assert {title: shown[title] for title in expected} == expected, f"{shown} != {expected}"
            rows = self.prometheus.series(find_query("overview", "What is wrong"))
            listed = {(labels["kind"], labels.get("culprit"), runs) for labels, runs in rows}
            problems = {(each["kind"], each["culprit"], each["runs"]) for each in self.get("problems")["items"]}
            assert listed == (problems or {("none", None, 0)}), f"{listed} != {problems}"
            return True

        eventually(overview_equals_api, within=60, every=2)


def write_quick_rules(path):
    """Shorten each alert's delay to a sixtieth. test_alert_rules.py covers the real delays."""
    rules = yaml.safe_load(RULES.read_text())
    for rule in rules["groups"][0]["rules"]:
        rule["for"] = rule.get("for", "0s").replace("m", "s").replace("h", "m")
    path.write_text(yaml.safe_dump(rules))
    return path


@contextmanager
def run_valkey():
    server = RealServer("valkey", valkey_binary())
    try:
        server.start()
        yield server.url
    finally:
        server.remove()


@contextmanager
def open_drill(data_dir, directory, database_url, *, workers=1, controllers=1, scrapes_workers=True, env=(), own=()):
    """Start a healthy deployment with the workspaces `default` and `shop`, each with its own provider key."""
    programs = Programs(directory / "programs")
    (data_dir / "agents.d").mkdir(parents=True)
    (data_dir / "agents.d" / "coder.toml").write_text(PROFILE)
    worker_names = [f"worker-{number + 1}" for number in range(workers)]
    ports = {name: free_port() for name in (*("controller", "controller-2")[:controllers], *worker_names)}
    variables = {name: {f"OAH_{name.split('-')[0].upper()}__PORT": str(port)} for name, port in ports.items()}
    for name in worker_names:
        variables[name] |= {"PATH": f"{programs.install_agent(name).parent}:{os.defpath}", **dict(own).get(name, {})}
    targets = [port for name, port in ports.items() if scrapes_workers or name not in worker_names]
    sizes = {"workers": workers, "controllers": controllers, "slots": 2, "lease_seconds": 30, "ready_within": 240}
    options = {"database_url": database_url, "env": SETTINGS | dict(env), "own": variables, **sizes}
    rules = write_quick_rules(directory / "rules.yml")
    with (
        run_valkey() as redis_url,
        Fleet(data_dir, redis_url=redis_url, starter=warm(), **options) as fleet,
        run_prometheus(directory, [fleet.plan.port, *targets], rules, interval="3s") as server,
        httpx.Client(base_url=f"{fleet.url}/v1/", timeout=60, trust_env=False) as http,
    ):
        http.headers["Authorization"] = f"Bearer {fleet.key}"
        fleet.client.create_workspace("shop")
        for workspace in ("default", "shop"):
            fleet.client.set_secret("MODEL_KEY", VALID_KEY, workspace=workspace)
        wait_for(lambda: server.values("oah_problems") == [0] and server.values("oah_queued_runs"))
        yield Drill(fleet, http, server, programs, database_url, directory)
