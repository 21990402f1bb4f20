"""Lint the files that ruff does not cover, and build the documentation site."""

import json
import os
import re
import shutil
import subprocess

import pytest

from oah import __version__
from oah.api.openapi.document import build_openapi
from oah.bootstrap.features import list_routers
from tests.support.agents.real_agents import node, npm
from tests.support.cluster.control_plane import PACKAGES
from tests.support.servers.conda import conda_bin
from tests.support.source import ROOT

TYPESCRIPT = ("openapi-typescript@7.13.0", "typescript@5.9.3")


def run(*command):
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_workflows_pass_actionlint():
    run(conda_bin("actionlint") / "actionlint", *ROOT.glob(".github/workflows/*.yml"))


def test_git_scripts_pass_shellcheck():
    run(conda_bin("shellcheck") / "shellcheck", "--shell=sh", "--severity=warning", *ROOT.glob("oah/adapters/**/*.sh"))


def test_console_passes_the_javascript_linter(tmp_path):
    npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), "oxlint@1.99.0")
    linter = tmp_path / "node_modules/.bin/oxlint"
    run(node(), linter, "--deny-warnings", "--config", "oah/api/console/.oxlintrc.json", "oah/api/console")


def test_console_modules_pass_their_unit_tests():
    run(node(), "--test", *(ROOT / "tests/system/console").glob("*.test.mjs"))


def test_console_agrees_with_the_openapi_types(tmp_path):
    npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), *TYPESCRIPT)
    shutil.copytree(ROOT / "oah/api/console/static", tmp_path / "static", ignore=shutil.ignore_patterns("vendor"))
    shutil.copytree(ROOT / "tests/system/console", tmp_path, dirs_exist_ok=True)
    (tmp_path / "openapi.json").write_text(json.dumps(build_openapi(list_routers(), "0")))
    tools = tmp_path / "node_modules/.bin"
    run(node(), tools / "openapi-typescript", tmp_path / "openapi.json", "-o", tmp_path / "schema.ts")
    run(node(), tools / "tsc", "--project", tmp_path / "jsconfig.json")


def test_site_builds_without_broken_links():
    run("make", "docs")
    assert "requeue_running" in (ROOT / "build/site/search/search_index.json").read_text()


def test_released_chart_names_the_released_images(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{conda_bin(*PACKAGES)}:{os.environ['PATH']}")
    monkeypatch.setenv("DIST", str(tmp_path))
    monkeypatch.setenv("PYTHON", "true")  # test_wheel.py builds the wheel.
    with pytest.raises(AssertionError, match="does not match the version"):
        run("deploy/release.sh", "v0.0.1", "images.example.com/team")
    run("deploy/release.sh", f"v{__version__}", "images.example.com/team")
    command = ["helm", "template", tmp_path / f"oah-{__version__}.tgz", "--set", "secret.existing=oah"]
    images = set(re.findall(r"image: (\S+)", subprocess.check_output(command, text=True)))
    assert images == {f"images.example.com/team/{name}:{__version__}" for name in ("oah", "oah-agents")}
