"""Run the commands of the hand-off guide twice, with a real program on the laptop and on the server."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from oah.adapters.mock_model import Response, mock_model
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.servers.gitea import gitea_server
from tests.support.source import ROOT

pytestmark = pytest.mark.timeout(900)

COMMIT, _, CLAUDE_NOTE, CODEX_NOTE, SEND, TAKE_BACK = re.findall(
    r"```console\n(.*?)```", (ROOT / "docs/how-to/hand-off.md").read_text(), re.DOTALL
)
TEXTS = "<commit-message>Finish</commit-message><pr-title>Discounts</pr-title>"
IGNORED = "dummy-ignored-password"
CODEX_CONFIG = """model_provider = "mock"
[model_providers.mock]
name = "mock"
base_url = "{url}/v1"
env_key = "OPENAI_API_KEY"
"""


class Laptop:
    """A developer's home and checkout, and the model that their own agent uses."""

    def __init__(self, home, agent, model, fleet, gitea, repo):
        self.home = home
        self.env = real_agents.environment(agent, model.url, home) | {
            "HOME": str(home),
            "HTTPS_PROXY": model.url,
            "OAH_API_URL": fleet.url,
            "OAH_API_KEY": fleet.key,
        }
        self.env["PATH"] = f"{Path(sys.executable).parent}:{self.env['PATH']}"
        (home / ".codex").mkdir(exist_ok=True)
        (home / ".codex/config.toml").write_text(CODEX_CONFIG.format(url=model.url))
        (home / ".gitconfig").write_text("[user]\nname = Developer\nemail = developer@example.com\n")
        (home / "shop").mkdir()
        self.run(f"git clone -q {repo.url.replace('://', f'://bot:{gitea.token}@')} . && git switch -qc discounts")
        self.run(f"echo {IGNORED} > .env")

    def run(self, script):
        options = {"cwd": self.home / "shop", "env": self.env, "stdin": subprocess.DEVNULL, "timeout": 300}
        done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, f"{script}\n{done.stdout}\n{done.stderr}"
        return done


@pytest.mark.parametrize("agent", ["claude-code-direct", pytest.param("codex-direct", marks=pytest.mark.release)])
def test_two_hand_offs_share_a_pull_request_whose_review_reaches_the_second(postgres_server, tmp_path, agent):
    is_codex = "codex" in agent
    tool, argument = ("exec_command", "cmd") if is_codex else ("Bash", "command")

    def shell(command):
        return Response(tool=tool, arguments={argument: command})

    with gitea_server() as gitea, mock_model() as own_model, mock_model() as model:
        env = {"PATH": real_agents.path(real_agents.package_of(agent)), "OAH_WATCH__POLL_SECONDS": "1"}
        with fleet_with_separate_disks(postgres_server, env | {"OAH_WORKER__REPOSITORIES": gitea.url}) as fleet:
            client = fleet.client
            repo = gitea.create({"price": b"1\n", ".gitignore": b".env\n"})
            client.set_secret("GIT", gitea.token)
            client.set_repository("shop", repo.url, secret="GIT")
            variables = real_agents.environment(agent, model.url, tmp_path)
            client.update_workspace("default", defaults={"agent": agent, "permissions": "all", "env": variables})
            client.watch_repository("shop")
            (tmp_path / "home").mkdir()
            laptop = Laptop(tmp_path / "home", agent, own_model, fleet, gitea, repo)
            sessions = []
            for turn in (1, 2):
                note = f"Note {turn} {model.plan(shell(f'cat mine-{turn} > done-{turn}'), f'Done {turn}.', TEXTS)}"
                chat = f"Work on discounts {own_model.plan('Started.', note)}"
                laptop.run(f"{'codex exec' if is_codex else 'claude -p'} '{chat}'; echo work > mine-{turn}")
                laptop.run(COMMIT + (CODEX_NOTE if is_codex else CLAUDE_NOTE))
                sent = laptop.run(SEND)
                assert "warning" not in sent.stderr
                run_id = sent.stdout.split()[-1]
                assert f"Done {turn}." in laptop.run(TAKE_BACK.replace("RUN", run_id)).stdout
                assert model.requests_containing(f"Note {turn}")
                assert laptop.run(f"git status --porcelain; cat done-{turn}").stdout == "work\n"
                sessions.append(client.run(run_id)["session_id"])

            [pull_request] = repo.pull_requests()
            remark = {"path": "done-2", "new_position": 1, "body": model.plan("Reviewed.")}
            reviews = f"/repos/bot/{repo.name}/pulls/{pull_request['number']}/reviews"
            gitea.call("POST", reviews, event="COMMENT", body="Please fix", comments=[remark])
            eventually(lambda: len(client.runs()) == 3, within=120, every=0.5)
            assert client.wait(client.runs()[0]["id"], timeout=300)["session_id"] == sessions[1]
            assert IGNORED not in json.dumps([each.body for each in model.requests])
            assert IGNORED not in laptop.run("git log -p --remotes").stdout
