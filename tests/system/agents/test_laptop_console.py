"""`oah console` in a project without a server leads to a first change."""

import sys
from pathlib import Path

import pexpect
import pytest
from playwright.sync_api import expect

from oah.adapters.mock_model import Response, mock_model
from tests.support.agents import real_agents
from tests.support.harnesses.console import DESKTOP, chromium
from tests.support.harnesses.laptop import laptop as open_laptop

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-direct"


@pytest.fixture
def laptop():
    with open_laptop() as opened:
        opened.env["PATH"] = real_agents.path(real_agents.package_of(AGENT))
        yield opened
        opened.oah("down")


def test_project_agent_and_stored_key_are_preselected(laptop):
    expect.set_options(timeout=120_000)
    with mock_model() as model, chromium() as browser:
        command = f"{Path(sys.executable).with_name('oah')} console --no-open"
        shown = pexpect.run(command, cwd=laptop.repository, env=laptop.env, encoding="utf-8", timeout=200)
        assert "&" not in laptop.oah("console", "--no-open")
        laptop.oah("workspace", "defaults", "--env", f"ANTHROPIC_BASE_URL={model.url}")
        page = browser.new_page(viewport=DESKTOP)
        page.set_default_timeout(120_000)
        page.goto(shown.split()[-1])
        page.get_by_label("ANTHROPIC_API_KEY").fill("dummy-key")
        page.get_by_role("button", name="Store key").click()
        for name in ("first", "second"):
            expect(page.get_by_text("Uses ANTHROPIC_API_KEY")).to_be_visible()
            expect(page.get_by_role("combobox", name="Agent")).to_have_value(AGENT)
            expect(page.locator("option[value=codex-direct], .notice")).to_have_count(0)
            plan = model.plan(Response(tool="Write", arguments={"file_path": name, "content": "new"}), "Done.")
            page.get_by_label("Prompt").fill(plan)
            page.get_by_role("button", name="Start").click()
            page.get_by_role("button", name="Yes", exact=True).click()
            expect(page.locator(".switcher [aria-current=page]")).to_contain_text("Completed")
            assert (laptop.repository / name).read_text() == "new"
            page.get_by_role("link", name="New", exact=True).click()
