"""A reviewer follows a pull request's link, and sees the agent's screenshot after its worker has gone."""

import re
import shutil

import pytest
from playwright.sync_api import expect

from oah.adapters.mock_model import Response, mock_model
from tests.support.agents import real_agents
from tests.support.harnesses.console import CHROMIUM_FLAGS, DESKTOP, chromium, sign_in
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.servers.gitea import gitea_server

pytestmark = pytest.mark.timeout(900)

AGENT = "claude-code-direct"
OFFLINE = f"{' '.join(CHROMIUM_FLAGS)} --no-proxy-server --host-resolver-rules='MAP * ~NOTFOUND'"
BROWSER = f"{shutil.which('chromium')} --headless --no-sandbox {OFFLINE} --user-data-dir=$(mktemp -d)"
WORK = f"sed -i s/red/blue/ index.html && {BROWSER} --window-size=600,400 --screenshot=shot.png file://$PWD/index.html"
TEXTS = "<commit-message>Make the page blue</commit-message><pr-title>Make the page blue</pr-title>"
FIRST_PIXEL = """(image) => {
    const canvas = new OffscreenCanvas(1, 1).getContext("2d");
    canvas.drawImage(image, 0, 0);
    return [...canvas.getImageData(0, 0, 1, 1).data];
}"""


def test_pull_request_leads_to_the_screenshot_of_the_changed_page(postgres_server, tmp_path):
    with gitea_server() as gitea, mock_model() as model:
        env = {"PATH": real_agents.path(real_agents.package_of(AGENT)), "OAH_WORKER__REPOSITORIES": gitea.url}
        with fleet_with_separate_disks(postgres_server, env) as fleet, chromium() as browser:
            client = fleet.client
            repo = gitea.create({"index.html": b"<body bgcolor=red>", ".gitignore": b"*.png\n"})
            client.set_secret("GIT", gitea.token)
            client.set_repository("site", repo.url, secret="GIT")
            env = real_agents.environment(AGENT, model.url, tmp_path)
            session = client.create_session(AGENT, repository="site", permissions="all", env=env)
            plan = model.plan(Response(tool="Bash", arguments={"command": WORK}), "See ![the page](shot.png).", TEXTS)
            run = client.wait(client.submit(session, f"Work\n{plan}", publish={"pull_request": True}), timeout=400)
            assert run["error"] is None
            for worker in ("worker-1", "worker-2"):
                fleet.kill(worker)

            [pull_request] = repo.pull_requests()
            [link] = re.findall(r"\((http\S+/console/\S+)\)", pull_request["body"])
            expect.set_options(timeout=90_000)
            page = browser.new_page(viewport=DESKTOP)
            sign_in(page, fleet, fleet.key)
            page.goto(link)
            image = page.get_by_role("article").get_by_role("img", name="shot.png")
            expect(image).to_have_js_property("naturalWidth", 600)
            assert image.evaluate(FIRST_PIXEL) == [0, 0, 255, 255]
