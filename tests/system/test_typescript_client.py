"""A TypeScript client generated from the OpenAPI document type-checks and completes a run."""

import shutil
import subprocess
from pathlib import Path

import pytest

from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support.agents.real_agents import node, npm
from tests.support.plugins.warm import warm

PACKAGES = ("openapi-fetch@0.17.0", "openapi-typescript@7.13.0", "typescript@5.9.3")
STREAM_PACKAGES = ("@hey-api/openapi-ts@0.99.0", "typescript@5.9.3")

pytestmark = pytest.mark.timeout(900)


@pytest.fixture(scope="module")
def fleet():
    with (
        short_directory() as directory,
        Fleet(directory, workers=1, lease_seconds=30, starter=warm(), ready_within=120) as started,
    ):
        yield started


@pytest.fixture
def run_node(tmp_path, fleet):
    def run(*arguments):
        env = {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}
        done = subprocess.run([node(), *arguments], cwd=tmp_path, env=env, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    shutil.copytree(Path(__file__).parent / "typescript", tmp_path, dirs_exist_ok=True)
    return run


def test_generated_client_completes_a_run(tmp_path, fleet, run_node):
    npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), *PACKAGES)
    run_node("node_modules/.bin/openapi-typescript", f"{fleet.url}/openapi.json", "-o", "schema.ts")
    run_node("node_modules/.bin/tsc", "--strict", "--skipLibCheck", "--module", "nodenext", "run.mts")
    assert run_node("run.mjs") == "completed 42 body.agent\n"


def test_generated_stream_has_typed_events(tmp_path, fleet, run_node):
    npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), *STREAM_PACKAGES)
    run_node("node_modules/.bin/openapi-ts", "-i", f"{fleet.url}/openapi.json", "-o", "generated")
    run_node("node_modules/.bin/tsc", "--strict", "--skipLibCheck", "--module", "nodenext", "events.ts")
    assert run_node("events.js").strip() == "42"
