"""The client's own wheel: its installation, the tutorial, type checkers, and the servers that host applications."""

import json
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest
from playwright.sync_api import expect, sync_playwright

from oah.cli.supervisor.stack import free_port, is_port_in_use
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support import eventually
from tests.support.agents.real_agents import node, npm
from tests.support.checks.doc_examples import write_tutorial_files
from tests.support.harnesses.console import CHROMIUM_FLAGS
from tests.support.plugins.warm import warm
from tests.support.servers.conda import conda_bin
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(1200)

SAMPLES = Path(__file__).with_name("applications")
REQUESTS = 1000
IMPORT_ALL = """
import importlib, pkgutil, sys, oah
assert oah.__file__.startswith(sys.prefix), oah.__file__
for module in pkgutil.walk_packages(oah.__path__, "oah."):
    importlib.import_module(module.name)
"""
GUNICORN = "gunicorn hosted:wsgi --workers 4 --threads 8 --timeout 300 --bind 127.0.0.1:{port}"
HOSTS = {
    "gunicorn": (GUNICORN, "sync"),
    "gunicorn_preload": (f"{GUNICORN} --preload", "sync"),
    "django_async_views": (f"{GUNICORN} --preload", "async"),
    "uvicorn": ("uvicorn hosted:asgi --no-access-log --port {port}", "async"),
}


def install(directory, *requirements):
    """Install into the directory's virtual environment, and return its interpreter."""
    uv, python = conda_bin("uv") / "uv", directory / "venv/bin/python"
    if not python.exists():
        subprocess.run([uv, "venv", "-q", "-p", sys.executable, directory / "venv"], check=True)
    subprocess.run([uv, "pip", "install", "-q", "-p", python, *requirements], cwd=directory, check=True)
    return python


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    directory = tmp_path_factory.mktemp("wheel")
    command = [conda_bin("uv") / "uv", "build", "--wheel", "-p", sys.executable, "-o", directory]
    subprocess.run([*command, ROOT / "deploy/client"], check=True)
    return next(directory.glob("oah_client-*.whl"))


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory):
    """An application's environment, with libraries that conflict with the server's."""
    libraries = ("SQLAlchemy==2.0.*", "arq", "fastapi", "uvicorn", "django", "gunicorn", "huey")
    return install(tmp_path_factory.mktemp("application"), wheel, *libraries)


@pytest.fixture(scope="module")
def pyright(tmp_path_factory):
    directory = tmp_path_factory.mktemp("pyright")
    npm("install", "--no-audit", "--no-fund", "--prefix", str(directory), "pyright@1.1.414")
    return directory / "node_modules/.bin/pyright"


@pytest.fixture(scope="module")
def env(python):
    """The variables for a server, whose stand-in agent the client's wheel has installed."""
    script = "import pathlib, oah.testing.stand_in as s; s.install_stand_in(pathlib.Path(), 'claude-code-direct')"
    with short_directory() as directory:
        subprocess.run([python, "-I", "-c", script], cwd=directory, check=True)
        with Fleet(directory, workers=1, slots=16, lease_seconds=60, starter=warm(), ready_within=120) as fleet:
            fleet.client.set_secret("ANTHROPIC_API_KEY", "a-dummy-key")
            yield {"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key, "HOME": str(directory)}


@contextmanager
def hosting(python, command, directory, env):
    port = free_port()
    with subprocess.Popen([python, "-m", *command.format(port=port).split()], cwd=directory, env=env) as process:
        try:
            eventually(lambda: "{port}" not in command or is_port_in_use("127.0.0.1", port), within=120, every=0.2)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.terminate()


def test_wheel_needs_only_its_declared_dependencies(wheel, tmp_path):
    assert subprocess.run([install(tmp_path, wheel), "-I", "-c", IMPORT_ALL]).returncode == 0


def test_client_installs_from_a_git_url(tmp_path):
    python = install(tmp_path, f"git+{ROOT.as_uri()}#subdirectory=deploy/client")
    assert subprocess.run([python, "-I", "-c", IMPORT_ALL]).returncode == 0


def test_tutorial_works_in_a_browser(python, env, tmp_path):
    write_tutorial_files(tmp_path)
    with hosting(python, "uvicorn app:app --port {port}", tmp_path, env) as url, sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=CHROMIUM_FLAGS).new_page()
        answers = [True, False, "Offer a voucher."]

        def answer(dialog):
            given = answers.pop(0)
            return dialog.accept(str(given)) if given else dialog.dismiss()

        page.on("dialog", answer)
        page.goto(url, timeout=120_000)
        for reply in ("Approved: refund", "Refused: refund.*Offer a voucher"):
            page.get_by_label("Message").fill("[[permission refund]]")
            page.get_by_role("button").click()
            expect(page.locator("#reply")).to_contain_text(re.compile(f"{reply}.*completed", re.S), timeout=120_000)
        assert answers == []


@pytest.mark.parametrize("host", HOSTS)
def test_each_web_request_gets_its_own_result(python, env, tmp_path, host):
    shutil.copy(SAMPLES / "hosted.py", tmp_path)
    command, view = HOSTS[host]
    opener = build_opener(ProxyHandler({}))
    with hosting(python, command, tmp_path, env) as url, ThreadPoolExecutor(40) as pool:
        replies = pool.map(lambda number: int(opener.open(f"{url}/{view}/{number}").read()), range(REQUESTS))
        assert list(replies) == list(range(REQUESTS))


def test_each_forked_task_gets_its_own_result(python, env, tmp_path):
    shutil.copy(SAMPLES / "hosted.py", tmp_path)
    script = f"import hosted; print(list(hosted.echo_later.map(range({REQUESTS})).get(blocking=True)))"
    subprocess.run([python, "-c", "import hosted"], cwd=tmp_path, env=env, check=True)  # Create the queue once.
    with hosting(python, "huey.bin.huey_consumer hosted.queue -k process -w 8 -m 0.2 -q", tmp_path, env):
        replies = subprocess.check_output([python, "-c", script], cwd=tmp_path, env=env, text=True)
    assert replies.strip() == str([str(number) for number in range(REQUESTS)])


@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_type_checker_reports_only_the_wrong_lines(python, pyright, tmp_path, checker):
    lines = Path(shutil.copy(SAMPLES / "typed.py", tmp_path)).read_text().splitlines()
    (tmp_path / "pyrightconfig.json").write_text(json.dumps({"typeCheckingMode": "strict"}))
    commands = {
        "mypy": [sys.executable, "-m", "mypy", "--strict", "--python-executable", python],
        "pyright": [node(), pyright, "--pythonpath", python],
    }
    done = subprocess.run([*commands[checker], "typed.py"], cwd=tmp_path, capture_output=True, text=True)
    reported = set(map(int, re.findall(r"typed\.py:(\d+).* error", done.stdout)))
    assert reported == {number for number, line in enumerate(lines, 1) if line.endswith("# wrong")}, done.stdout
