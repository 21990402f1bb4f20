"""Budgets for the work of one turn. Each staging and each save visits every file of the repository."""

import shutil
import subprocess
from collections import Counter

import pytest

from oah.adapters.agents.host.sandbox.launcher_pool import LauncherPool
from oah.adapters.homes.snapshots import writer
from tests.support.agents.scripted_agent import reply

pytestmark = pytest.mark.expensive

BUDGETS = {
    None: {
        "unchanged": {"subprocesses": 8, "sandboxes": 3, "contacts": 1, "stagings": 2, "saves": 1},
        "edited": {"subprocesses": 9, "sandboxes": 3, "contacts": 1, "stagings": 2, "saves": 1},
        "pushed": {"subprocesses": 37, "sandboxes": 11, "contacts": 3, "stagings": 3, "saves": 3},
    },
    "true": {
        "unchanged": {"subprocesses": 9, "sandboxes": 4, "contacts": 1, "stagings": 2, "saves": 1},
        "edited": {"subprocesses": 14, "sandboxes": 7, "contacts": 1, "stagings": 3, "saves": 2},
        "pushed": {"subprocesses": 41, "sandboxes": 14, "contacts": 3, "stagings": 4, "saves": 3},
    },
}
"""By the repository's check. The sandboxes are those of OAH's own git commands, and contacts go to the git server."""
TEXTS = reply("<commit-message>Change the app</commit-message>")


@pytest.mark.release
@pytest.mark.parametrize("check", BUDGETS)
def test_turns_stay_within_their_budgets(site, monkeypatch, check):
    log = site.root / "stagings"
    wrapper = site.root / "bin/git"
    wrapper.write_text(f'#!/bin/sh\ncase "$*" in *" add --"*) echo >> {log};; esac\nexec {shutil.which("git")} "$@"\n')
    wrapper.chmod(0o755)
    site.open_session(repository=site.repository(check=check))
    site.run()
    counts = Counter()
    start, launch, walk = subprocess.Popen, LauncherPool.run, writer.walk

    def count_process(argv, **options):
        counts["subprocesses"] += "sandbox.launcher" not in str(argv)
        counts["contacts"] += not {"ls-remote", "fetch", "push"}.isdisjoint(argv)
        return start(argv, **options)

    def count_launch(*arguments, **options):
        counts.update(("subprocesses", "sandboxes"))
        return launch(*arguments, **options)

    def count_walk(root, **options):
        counts["saves"] += root.parent.name == "work"
        return walk(root, **options)

    def measure(*turns, **options):
        counts.clear()
        log.write_text("")
        site.agent.will(*turns)
        assert site.run(**options)["code"] is None
        return {**counts, "stagings": len(log.read_text())}

    monkeypatch.setattr(subprocess, "Popen", count_process)
    monkeypatch.setattr(LauncherPool, "run", count_launch)
    monkeypatch.setattr(writer, "walk", count_walk)
    assert {
        "unchanged": measure(reply()),
        "edited": measure("echo >> app"),
        "pushed": measure("echo >> app", TEXTS, publish={}),
    } == BUDGETS[check]


@pytest.mark.journey
def test_unchanged_turn_has_an_empty_diff_and_keeps_the_sessions_diff(site):
    site.open_session(repository=site.repository(check="true"))
    site.agent.will("echo earlier > work", reply())
    site.run()
    result = site.run()
    assert (result["diff"]["files"], site.client.diff(result["id"])) == (0, b"")
    assert b"+earlier" in site.client.session_diff(site.session)


def write_at_exit(turn):
    program, close = turn.program, turn.program.close
    program.close = lambda grace: (program.shell("echo unseen >> app"), close(grace))[1]


def test_diff_has_a_change_that_the_inspection_missed(site):
    site.open_session(repository=site.repository(check="true"))
    site.run()
    site.agent.will([write_at_exit, reply(keep_warm=False)])
    assert b"+unseen" in site.client.diff(site.run()["id"])


@pytest.mark.release
def test_file_written_after_the_check_is_reported_and_left_for_the_next_push(site):
    site.open_session(repository=site.repository(check="test ! -e late"))
    site.agent.will("echo > first", "echo > second")
    publish = {"title": "Mine", "body": "", "pull_request": True}
    site.run(publish=publish)
    read = site.server.read
    top = site.worker.disk / "work" / site.session

    def write_in_background(*arguments):
        if (top / "second").exists():
            (top / "late").write_text("unchecked\n")
        return read(*arguments)

    site.server.read = write_in_background
    result = site.run(publish=publish)
    assert (result["check"]["status"], site.server.changes()) == ("passed", {"first", "second"})
    assert "not published: `late`" in str(result["warnings"]) and b"unchecked" in site.client.diff(result["id"])
    assert site.run(publish=publish)["code"] == "check_failed"
