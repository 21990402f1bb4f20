"""Lint the files that ruff does not cover, and build the documentation site."""

import subprocess

from tests.support.conda import conda_bin
from tests.support.real_agents import node, npm
from tests.support.source import ROOT


def run(*command):
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_workflow_passes_actionlint():
    run(conda_bin("actionlint") / "actionlint", ".github/workflows/ci.yml")


def test_console_passes_the_javascript_linter(tmp_path):
    npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), "oxlint@1.99.0")
    linter = tmp_path / "node_modules/.bin/oxlint"
    run(node(), linter, "--deny-warnings", "--config", "oah/api/console/.oxlintrc.json", "oah/api/console")


def test_site_builds_without_broken_links():
    run("make", "docs")
    assert "requeue_running" in (ROOT / "build/site/search/search_index.json").read_text()
