"""Install the built wheel outside the checkout, with the oldest allowed dependencies, and run the demo."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support.servers.conda import conda_bin

pytestmark = pytest.mark.timeout(900)

ROOT = Path(__file__).parents[2]
METADATA = tomllib.loads((ROOT / "pyproject.toml").read_text())
PROJECT = METADATA["project"]
EXTRAS = {name: group for name, group in PROJECT["optional-dependencies"].items() if name != "dev"}

# The demo does not load every adapter, and some libraries fail only when they are called.
SMOKE_TEST = """
import importlib, pathlib, pkgutil, sys, oah
assert oah.__file__.startswith(sys.prefix), oah.__file__
for module in pkgutil.walk_packages(oah.__path__, "oah."):
    if not module.name.endswith(("__main__", "migrations.env")) and not module.name.startswith("oah.testing."):
        importlib.import_module(module.name)

from oah.adapters.embedded.open import open_server
from oah.adapters.redis.factory import open_broker
server = open_server("memory://", data_dir=pathlib.Path.cwd() / "smoke")
assert open_broker("memory://", server=server).mint("first", seen=None)
"""


def run(directory, *command):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    result = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout[-3000:] + result.stderr[-3000:]


def pin_to_lower_bounds(requirements, path):
    assert all(">=" in each for each in requirements), "every dependency needs a lower bound"
    path.write_text("\n".join(each.replace(">=", "==", 1) for each in requirements))
    return path


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    backend = pin_to_lower_bounds(METADATA["build-system"]["requires"], directory / "backend.txt")
    run(directory, conda_bin("uv") / "uv", "build", "--wheel", "-p", sys.executable, "-b", backend, "-o", ".", ROOT)
    return next(directory.glob("*.whl"))


def test_demo_runs_with_the_lowest_declared_versions(wheel, tmp_path):
    requirements = [*PROJECT["dependencies"], *(each for group in EXTRAS.values() for each in group)]
    lowest = pin_to_lower_bounds(requirements, tmp_path / "lowest.txt")
    uv, environment = conda_bin("uv") / "uv", tmp_path / "venv"
    run(tmp_path, uv, "venv", "-p", sys.executable, environment)
    # nkeys is pure Python. Every other package must install without a compiler.
    wheels = ("--only-binary", ":all:", "--no-binary", "nkeys")
    run(tmp_path, uv, "pip", "install", "-p", environment, *wheels, "-c", lowest, f"{wheel}[{','.join(EXTRAS)}]")
    run(tmp_path, environment / "bin/python", "-c", SMOKE_TEST)
    run(tmp_path, environment / "bin/python", "-m", "oah.cli.demo", "--data-dir", "d")
    assert "Traceback" not in (tmp_path / "d/fleet.log").read_text()
