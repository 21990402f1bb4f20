"""A fleet and a browser for testing the web console."""

import json
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, sync_playwright

from oah.testing.fleet import Fleet
from oah.testing.profiles import install_testing_agents
from tests.compatibility.deployment import short_directory
from tests.support import acp_agent
from tests.support.warm import warm

CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]


@contextmanager
def console_fleet() -> Iterator[Fleet]:
    """Start a fleet with a shell, the terminal test agents and an ACP agent (`coder`)."""
    with short_directory() as directory:
        install_testing_agents(directory)
        argv = json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])
        (directory / "agents.d/coder.toml").write_text(f'name = "coder"\nkind = "acp"\nargv = {argv}\n')
        env = {"OAH_WORKER__PROFILES": "coder,inky,noop,scripted,shell", "OAH_WORKER__PRESSURE__LOAD": "0"}
        env["OAH_SECRETS_KEY"] = "dummy-" * 8
        with Fleet(directory, workers=1, slots=8, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet:
            yield fleet


@contextmanager
def chromium() -> Iterator[Browser]:
    """Start the Chromium on the PATH."""
    executable = shutil.which("chromium")
    assert executable, "chromium is not installed; run make system-packages"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=executable, args=CHROMIUM_FLAGS)
