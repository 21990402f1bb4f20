"""A fleet and a browser for testing the web console."""

import json
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from click.testing import CliRunner
from playwright.sync_api import Browser, Page, expect, sync_playwright

from oah.cli.main import oah
from oah.testing.fleet import Fleet
from oah.testing.profiles import install_testing_agents
from tests.compatibility.deployment import short_directory
from tests.support.agents import acp_agent
from tests.support.agents.real_agents import npm
from tests.support.plugins.warm import warm

DESKTOP = {"width": 1440, "height": 900}
PHONE = {"width": 375, "height": 800}
_FINDINGS = """async (options) => (await axe.run({ ...options, preload: false })).violations
    .map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`)"""
_ALL_RULES = {"rules": {"label-content-name-mismatch": {"enabled": True}}}
CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]


@contextmanager
def console_fleet(**settings: str) -> Iterator[Fleet]:
    """Start a fleet with a shell, the terminal test agents and an ACP agent (`coder`)."""
    with short_directory() as directory:
        install_testing_agents(directory)
        argv = json.dumps([sys.executable, "-I", "-S", acp_agent.__file__])
        (directory / "agents.d/coder.toml").write_text(f'name = "coder"\nkind = "acp"\nargv = {argv}\n')
        env = {"OAH_WORKER__PROFILES": "coder,inky,noop,scripted,shell", "OAH_WORKER__PRESSURE__LOAD": "0"}
        env["OAH_SECRETS_KEY"] = "dummy-" * 8
        env |= settings
        with Fleet(directory, workers=1, slots=8, lease_seconds=30, env=env, starter=warm(), ready_within=180) as fleet:
            yield fleet


@contextmanager
def chromium() -> Iterator[Browser]:
    """Start the Chromium on the PATH."""
    executable = shutil.which("chromium")
    assert executable, "chromium is not installed; run make system-packages"
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=executable, args=CHROMIUM_FLAGS)


def sign_in(page: Page, fleet, key: str) -> str:
    """Open the link that `oah console` prints, and return it."""
    result = CliRunner().invoke(oah, ["--url", fleet.url, "console", "--no-open"], env={"OAH_API_KEY": key})
    assert result.exit_code == 0, result.output
    link = result.stdout.strip()
    with page.expect_response("**/v1/workspaces"):
        page.goto(link)
    expect(page.get_by_role("heading", name="Overview")).to_be_visible()
    return link


def button(scope, name: str):
    return scope.get_by_role("button", name=name, exact=True)


def install_axe(directory) -> str:
    """Return the source of axe-core."""
    npm("install", "--no-audit", "--no-fund", "--prefix", str(directory), "axe-core@4.14.1")
    return (directory / "node_modules/axe-core/axe.min.js").read_text()


def check_accessibility(page: Page, axe: str, *, picture=None) -> list[str]:
    """Check the dark theme on a phone and the light theme on a desktop. `picture` is a path prefix for screenshots."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(f"{axe};null")
    findings = []
    for theme, size in (("dark", PHONE), ("light", DESKTOP)):
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=theme)
        expect(page.locator("html")).to_have_attribute("data-theme", theme)
        findings += page.evaluate(_FINDINGS, _ALL_RULES)
        if page.evaluate("document.documentElement.scrollWidth") > size["width"]:
            findings.append(f"wider than {size['width']} pixels")
        if picture:
            page.screenshot(path=f"{picture}-{theme}.png", full_page=size is PHONE)
    return findings
