"""A new colleague signs in and works in Chromium, with oidc-provider, two API replicas, Gitea and Claude Code.

Each page is checked with axe-core and saved as a picture.
"""

import json
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import expect

from oah.adapters.mock_model import Response, mock_model
from oah.cli.supervisor.stack import free_port, is_port_in_use
from tests.support import eventually, servers
from tests.support.agents import real_agents
from tests.support.harnesses.console import DESKTOP, check_accessibility, chromium, install_axe
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-direct"
PERSON = "person:dev@example.test"
OAH = Path(sys.executable).with_name("oah")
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


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for(condition):
    return eventually(condition, within=200, every=0.5)


@pytest.fixture
def colleague(postgres_server, tmp_path):
    real_agents.npm("install", "--no-audit", "--no-fund", "--prefix", str(tmp_path), "oidc-provider@9.16.1")
    script = shutil.copy(Path(servers.__file__).with_name("identity_server.mjs"), tmp_path)
    provider_port, replica_port = free_port(), free_port()
    with ExitStack() as stack:
        gitea = stack.enter_context(gitea_server())
        env = {
            "PATH": real_agents.path(real_agents.package_of(AGENT)),
            "OAH_WORKER__REPOSITORIES": gitea.url,
            "OAH_WATCH__POLL_SECONDS": "1",
            "OAH_OIDC__ISSUER": f"http://127.0.0.1:{provider_port}",
            "OAH_OIDC__CLIENT_ID": "oah",
            "OAH_OIDC__CLIENT_SECRET": "dummy",
            "OAH_OIDC__ACCESS": json.dumps([{"group": "dev", "workspace": "research"}, {"group": "dev"}]),
        }
        fleet = stack.enter_context(fleet_with_separate_disks(postgres_server, env))
        own = {"OAH_API_PORT": str(replica_port), "OAH_DATA_DIR": str(tmp_path / "replica")}
        stack.enter_context(running([f"{OAH}-api", "--api-only"], env=fleet.plan.environment() | own))
        stack.enter_context(running([real_agents.node(), script, str(provider_port), f"{fleet.url}/console/"]))
        wait_for(lambda: all(is_port_in_use("127.0.0.1", port) for port in (provider_port, replica_port)))

        def use_replica(route):
            route.fulfill(
                response=route.fetch(url=route.request.url.replace(fleet.url, f"http://127.0.0.1:{replica_port}"))
            )

        page = stack.enter_context(chromium()).new_page(viewport=DESKTOP)
        page.route(re.compile(r"^(?!http://127\.0\.0\.1:)"), lambda route: route.abort())  # The provider's web font.
        page.route(re.compile(r"/(sso/finish|input|runs|publish)$"), use_replica)
        page.set_default_timeout(120_000)
        expect.set_options(timeout=120_000)
        yield Colleague(page, fleet, gitea, stack.enter_context(mock_model()), tmp_path)


class Colleague:
    def __init__(self, page, fleet, gitea, model, directory):
        self.page = page
        self.url = fleet.url
        self.admin = fleet.client
        self.gitea = gitea
        self.model = model
        self.directory = directory
        self.repo = gitea.create({"cart.py": CART})
        self.axe = install_axe(directory / "axe")
        self.findings = []

    def click(self, name):
        self.page.get_by_role("button", name=name, exact=True).click()

    def inspect(self, name):
        expect(self.page.locator(".loading")).to_have_count(0)
        self.findings += check_accessibility(self.page, self.axe, picture=self.directory / name)

    def sign_in(self, login, button):
        self.click(button)
        self.page.locator("[name=login]").fill(login)
        self.page.locator("[name=password]").fill("dummy")
        self.click("Sign-in")
        self.click("Continue")

    def get_link_from_status_comment(self):
        env = real_agents.environment(AGENT, self.model.url, self.directory, key="dummy-provider-key")
        self.admin.create_workspace("research")
        self.admin.set_secret("GIT", self.gitea.token)
        self.admin.set_secret("ANTHROPIC_API_KEY", env.pop("ANTHROPIC_API_KEY"))
        self.admin.set_repository("shop", self.repo.url, secret="GIT", check="grep -q discounted cart.py")
        self.admin.update_workspace("default", defaults={"env": env})
        key = {"ANTHROPIC_API_KEY": {"secret": "ANTHROPIC_API_KEY"}}
        self.admin.watch_repository("shop", session={"agent": AGENT, "permissions": "ask", "env": key})
        plan = self.model.plan(Response(tool="Bash", arguments={"command": "rm -rf build"}), "The build is clean.")
        issues = f"/repos/bot/{self.repo.name}/issues"
        self.gitea.call("POST", issues, title="Remove the stale build")
        self.gitea.call("POST", f"{issues}/1/comments", body=f"/oah {plan}")
        link = re.compile(r"\[open the session\]\((.+?)\)")
        return wait_for(lambda: link.search(str(self.gitea.call("GET", f"{issues}/1/comments"))))[1]

    def follow_link_and_approve(self, link):
        page = self.page
        page.goto(link)
        self.sign_in("guest", "Continue with single sign-on")
        expect(page.get_by_role("alert")).to_contain_text("no access")
        self.inspect("login")
        self.sign_in("dev", "Use another account")
        expect(page.locator(".question")).to_contain_text("rm -rf build")
        assert page.url == link
        self.click("Yes")
        expect(page.get_by_role("article")).to_contain_text("Completed")

    def take_prompt_to_pull_request(self):
        page = self.page
        plan = self.model.plan(
            Response(tool="Bash", arguments={"command": FIX}),
            "`round` sends a half cent to the even digit. `discounted` now rounds **half up**.",
            Response(tool="Write", arguments={"file_path": "test_cart.py", "content": TEST + "\n"}),
            "I added `test_cart.py` with the half-cent case.",
        )
        self.repo.push_as_person("main", "CLAUDE.md", plan)  # The directive stays out of the visible prompt.
        page.goto(f"{self.url}/console/")
        expect(page.get_by_role("combobox", name="Agent")).to_have_value(AGENT)
        page.get_by_label("Prompt").fill("Fix the rounding of discounts")
        self.click("Start")
        expect(page.locator(".question")).to_contain_text(FIX)
        expect(page).to_have_title(re.compile(r"^\(1\) Fix the rounding"))
        page.get_by_role("link", name="Home").click()
        waiting = page.locator(".card", has_text="Needs your attention").get_by_role("link")
        expect(waiting).to_contain_text("Fix the rounding")
        self.inspect("home")
        waiting.click()
        self.click("Yes")
        self.click("Comment on line 6")
        page.keyboard.type("Add a test for this.")
        page.get_by_label("Permissions").select_option("ask")
        page.get_by_label("Model").fill("claude-haiku-4-5")
        self.click("Send")
        expect(page.locator(".question .diff")).to_contain_text("assert discounted")
        self.click("Yes")
        expect(page.locator(".tree")).to_contain_text("test_cart.py")
        expect(page.get_by_text("Check passed")).to_be_visible()
        expect(page.get_by_role("article").last).to_contain_text("half-cent case")
        expect(page.locator(".switcher [aria-current=page]")).to_contain_text("Completed")
        self.inspect("conversation")
        assert "haiku" in [each for each in self.model.requests if each.tools][-1].body["model"]
        assert self.model.requests_containing("cart.py, line 6")
        page.get_by_label("Model").fill("")
        page.keyboard.press("Enter")
        expect(page.get_by_text("The agent may stay on claude-haiku-4-5")).to_be_visible()
        self.click("Open pull request")
        link = page.get_by_role("link", name="View pull request").get_attribute("href")
        assert [each["html_url"] for each in self.repo.pull_requests()] == [link]
        assert self.repo.changes(page.url.rpartition("/")[2])["test_cart.py"] == TEST

    def switch_to_a_workspace_without_a_key(self):
        page = self.page
        page.get_by_role("link", name="Home").click()
        self.click("Switch workspace")
        self.click("Switch")
        expect(page.get_by_text("oah secret set ANTHROPIC_API_KEY")).to_be_visible()
        page.get_by_label("Prompt").fill("Summarize the results")
        expect(page.locator("input:invalid")).to_have_accessible_name("Continue without a key")
        self.inspect("missing-key")

    def sign_in_terminal(self, laptop):
        command = [OAH, "login", "--sso", self.url, "--workspace", "default"]
        with running(command, env=laptop.env, cwd=laptop.repository, stderr=subprocess.PIPE, text=True) as login:
            link, code = re.search(r"open (\S+) and enter the code (\S+)", login.stderr.readline()).groups()
            self.page.goto(link)
            self.page.get_by_placeholder("XXXX-XXXX").fill(code)
            self.inspect("terminal")
            self.click("Continue with single sign-on")
            expect(self.page.get_by_text("Your terminal is signed in")).to_be_visible()
            assert login.wait(60) == 0


def test_colleague_signs_in_approves_and_opens_a_pull_request(colleague):
    colleague.follow_link_and_approve(colleague.get_link_from_status_comment())
    colleague.take_prompt_to_pull_request()
    colleague.switch_to_a_workspace_without_a_key()
    actions = {record["action"] for record in colleague.admin.audit(actor=PERSON)}
    assert actions == {"person.signed_in", "run.answered", "session.changed", "key.revoked"}
    with open_laptop() as laptop:
        colleague.sign_in_terminal(laptop)
        assert re.search(rf"{PERSON} +[1-9]", laptop.oah("usage", "--by", "actor"))
    revoked = colleague.admin.revoke_person("dev@example.test")
    assert sorted(key["sign_in"] for key in revoked) == ["console", "terminal"]  # The switch ended the first sign-in.
    colleague.page.goto(f"{colleague.url}/console/")
    expect(colleague.page.get_by_role("alert")).to_contain_text("sign-in was revoked")
    assert (colleague.findings, colleague.page.page_errors()) == ([], [])
