"""Real agents take a private repository through setup, a failing check and a fix to one pull request."""

import re
import shutil

import pytest
from playwright.sync_api import expect

from oah.adapters.mock_model import Response
from tests.support import real_agents
from tests.support.console import chromium
from tests.support.gitea import gitea_server
from tests.support.mock_llm import mock_model
from tests.support.separate_disks import fleet_with_separate_disks

pytestmark = pytest.mark.timeout(900)

AGENTS = ("claude-code-acp", "codex-acp")


@pytest.fixture(scope="module")
def gitea():
    with gitea_server() as server:
        yield server


@pytest.fixture(scope="module")
def fleet(gitea, postgres_server):
    env = {"PATH": real_agents.path(*map(real_agents.package_of, AGENTS)), "OAH_WORKER__REPOSITORIES": gitea.url}
    with fleet_with_separate_disks(postgres_server, env) as fleet:
        fleet.client.set_secret("GIT", gitea.token)
        yield fleet


@pytest.mark.parametrize("agent", AGENTS)
def test_agent_fixes_the_check_and_updates_the_pull_request_after_losing_its_worker(fleet, gitea, agent, tmp_path):
    def shell(command):
        tool, argument = ("exec_command", "cmd") if "codex" in agent else ("Bash", "command")
        return Response(tool=tool, arguments={argument: command})

    def texts(subject):
        return f"<commit-message>{subject}</commit-message>\n<pr-title>PR: {subject}</pr-title>"

    def turn(prompt, *responses):
        receipt = client.submit(session, f"{prompt}\n{model.plan(*responses)}", publish={"pull_request": True})
        run = client.wait(receipt["id"], timeout=400)
        assert (run["error"], run["check"]["status"]) == (None, "passed")
        return run

    client, repo = fleet.client, gitea.create({"price": b"1\n"})
    commands = {"setup": "mkdir -p node_modules; echo 3 > node_modules/price", "check": "diff price node_modules/price"}
    client.set_repository("shop", repo.url, secret="GIT", **commands)
    with mock_model() as model:
        env = real_agents.environment(agent, model.url, tmp_path)
        session = client.create_session(agent, repository="shop", permissions="all", env=env)["id"]
        first = turn(
            "Fix the price",
            shell("echo 2 > price"),
            "Changed.",
            shell("echo 3 > price"),
            "Fixed.",
            texts("Set the price to 3"),
        )
        assert (first["check"]["fix_turns"], client.output(first["id"])) == (1, "Changed.\n\nFixed.")

        worker = fleet.worker_of(client.attempts(first["id"])[0]["worker_id"])
        fleet.kill(worker)
        shutil.move(fleet.data_dir.with_name(worker), fleet.data_dir.with_name(f"lost-{agent}"))
        fleet.restart(worker)
        second = turn("Add a note", shell("cp price note"), "Added.", texts("Note the price"))
        last_request = str([request for request in model.requests if request.tools][-1].body)
        assert "1c1" in last_request and "OAH updates the origin/* branches" in last_request
    assert (client.attempts(second["id"])[-1]["agent"], second["file_warnings"]) == ("resumed", [])
    assert [(each["title"], each["html_url"]) for each in repo.pull_requests()] == [
        ("PR: Note the price", second["publication"]["pull_request_url"])
    ]
    assert (repo.commits(session), repo.changes(session)) == (
        ["Note the price", "Set the price to 3"],
        {"note": "3", "price": "3"},
    )


CART = b"""from decimal import Decimal


def discounted(price: Decimal, percent: int) -> Decimal:
    amount = price * (100 - percent) / 100
    return round(amount, 2)
"""
FIX = (
    "sed -i 's/import D/import ROUND_HALF_UP, D/;"
    ' s/round(.*/amount.quantize(Decimal("0.01"), ROUND_HALF_UP)/\' cart.py'
)
TEST = 'from cart import Decimal, discounted\n\nassert discounted(Decimal("0.25"), 50) == Decimal("0.13")'


def test_console_goes_from_prompt_to_approval_review_and_pull_request(fleet, gitea, tmp_path):
    """The page at the end is saved as the picture for the README."""
    client, repo, agent = fleet.client, gitea.create({"cart.py": CART}), AGENTS[0]
    client.set_repository("shop", repo.url, secret="GIT", check="grep -q HALF_UP cart.py")
    expect.set_options(timeout=120_000)
    with mock_model() as model, chromium() as browser:
        plan = model.plan(
            Response(tool="Bash", arguments={"command": FIX}),
            "`round` sends a half cent to the even digit. `discounted` now rounds **half up**.",
            Response(tool="Write", arguments={"file_path": "test_cart.py", "content": TEST + "\n"}),
            "I added `test_cart.py` with the half-cent case.",
        )
        repo.push_as_person("main", "CLAUDE.md", plan)  # The directive stays out of the visible prompt.
        env = real_agents.environment(agent, model.url, tmp_path)
        client.update_workspace("default", defaults={"agent": agent, "env": env, "permissions": "ask"})
        page = browser.new_page(viewport={"width": 1440, "height": 1000})
        page.set_default_timeout(120_000)

        def click(name):
            page.get_by_role("button", name=name, exact=True).click()

        page.goto(f"{fleet.url}/console/")
        page.get_by_label("API key").fill(fleet.key)
        page.keyboard.press("Enter")
        click("New session")
        page.get_by_label("Prompt").fill("Fix the rounding of discounts")
        page.get_by_label("Repository").fill("shop")
        click("Start")
        expect(page.locator(".question")).to_contain_text(FIX)
        expect(page).to_have_title(re.compile(r"^\(1\) Fix the rounding"))
        address = page.url
        click("Yes")
        click("Comment on line 6")
        page.keyboard.type("Add a test for this.")
        page.keyboard.press("Control+Enter")
        expect(page.locator(".question .diff")).to_contain_text("assert discounted")
        click("Yes")
        expect(page.locator(".tree")).to_contain_text("test_cart.py")
        expect(page.get_by_text("Check passed")).to_be_visible()
        expect(page.get_by_role("article").last).to_contain_text("half-cent case")
        page.screenshot(path=tmp_path / "console.png")
        click("Open pull request")
        link = page.get_by_role("link", name="View pull request").get_attribute("href")
        assert (page.url, page.page_errors()) == (address, [])
        assert model.requests_containing("cart.py, line 6")
    assert [each["html_url"] for each in repo.pull_requests()] == [link]
    assert repo.changes(address.rpartition("/")[2])["test_cart.py"] == TEST
