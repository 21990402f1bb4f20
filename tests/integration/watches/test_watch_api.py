"""Switch watching on through the command line, see its warnings and errors, and wake it with a webhook."""

import hashlib
import hmac
import json
import shlex
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner

from oah.cli.doctor.watches import check_watch, examine_watches
from oah.cli.main import oah
from oah.errors import NotFound, RequestError
from oah.features.watches.sql.definitions import WatchRepository
from oah.resources.process import load_admission_rules
from oah.settings import Settings
from tests.support.clock import ManualClock
from tests.support.harnesses.api import deploy
from tests.support.mocks.mock_forge import BASE_COMMIT, TOKEN, MockForge, serve
from tests.support.servers.servers_redis import FakeServer

AGENT, KEY = "claude-code-acp", "ANTHROPIC_API_KEY"


@pytest.fixture
def repo():
    clock = ManualClock()
    clock.seconds = datetime.now(UTC).timestamp()
    with serve(MockForge("gitea", clock)) as forge:
        yield forge.create()


@pytest.fixture
def api(sqlite_url, tmp_path, repo):
    rules = load_admission_rules(Settings(data_dir=tmp_path))
    options = {
        "rules": rules,
        "profiles": lambda: tuple(rules.agent_options),
        "forge_urls": (f"{repo.forge.origin}/team/",),
    }
    with closing(FakeServer().broker()) as broker, deploy(sqlite_url, broker, tmp_path, **options) as deployment:
        deployment.client().set_secret("GIT", TOKEN)
        yield deployment


def command(api, line):
    return CliRunner().invoke(oah, ["--url", api.url, *line.split()], env={"OAH_API_KEY": api.secrets["manager"]})


def test_watch_warns_until_its_sessions_are_safe_and_reports_polling_errors(api, repo):
    client, add = api.client(), f"repo add shop {repo.url} --secret GIT"
    assert "need --watch" in command(api, f"{add} --agent {AGENT}").stderr
    assert "no default agent" in command(api, f"{add} --watch").stderr
    result = command(api, f"{add} --watch --agent {AGENT}")
    assert (result.exit_code, result.stderr.count("warning:"), "shop is watched" in result.stdout) == (0, 3, True)
    assert "only the sessions that the watch starts get its options (agent)" in result.stdout
    assert [each.level for each in examine_watches(client)] == ["ok", "warning", "warning", "warning"]

    client.set_secret("KEY", "dummy-provider-key", origin="https://provider.example.test")
    client.update_workspace("default", defaults={"agent": AGENT, "env": {KEY: {"secret": "KEY"}}})
    assert command(api, f"{add} --watch --permissions all --allow-host none --watch-user @ann").stderr == ""
    assert command(api, f"{add} --check true").exit_code == 0
    [watch] = client.watches()
    assert watch["session"] == {"permissions": "all", "allowed_hosts": []} and watch["users"] == ["ann"]
    assert api.client("foreigner").watches() == []
    assert [each.level for each in check_watch("shop", watch, datetime.now(UTC) + timedelta(hours=1))] == ["warning"]

    [stored] = api.store.open(WatchRepository).list_watches(None)
    api.store.open(WatchRepository).end_poll(stored, stored.cursor, "cannot reach the forge")
    assert [(each.level, "cannot reach" in each.message) for each in examine_watches(client)] == [("error", True)]
    assert "cannot reach the forge" in command(api, "repo list").stdout
    assert json.loads(command(api, "repo list --json").stdout)["items"][0]["watch"]["error"]

    assert [command(api, f"{add} --no-watch").exit_code for _ in range(2)] == [0, 0]
    assert client.watches() == [] and "WATCH" not in command(api, "repo list").stdout


def test_replaced_watch_keeps_its_choice_of_approvals_and_an_old_one_must_opt_in(api, repo, sqlite_url):
    def add(flags=""):
        result = command(api, f"repo add shop {repo.url} --secret GIT --watch --agent {AGENT} --json {flags}")
        return json.loads(result.stdout)["watch"]

    assert [add(each)["approvals"] for each in ("", "--no-approvals", "", "--approvals")] == [True, False, False, True]
    with closing(sqlite3.connect(sqlite_url.partition(":///")[2])) as database, database:
        database.execute("UPDATE watches SET options = json_remove(options, '$.approvals', '$.run')")
    watch = add("--max-cost 2 --run-timeout 1h")
    assert (watch["approvals"], watch["run"]) == (False, {"max_cost_usd": 2, "timeout_seconds": 3600})


def test_setup_that_can_reach_no_host_gets_a_warning(api, repo):
    steps = ("", f"--watch --agent {AGENT} --allow-host none", "", "--setup-host registry.example.test")
    results = [command(api, f"repo add shop {repo.url} --secret GIT --setup make {each}") for each in steps]
    assert ["--setup-host" in each.stderr for each in results] == [False, True, True, False]


def test_watch_is_refused_with_the_reason(api, repo):
    client = api.client("manager")

    def refusal(url=repo.url, options=None, **fields):
        client.set_repository("shop", url, **fields)
        with pytest.raises(RequestError) as raised:
            client.watch_repository("shop", **{"session": {"agent": AGENT}, **(options or {})})
        return raised.value.message

    assert "may not contact" in refusal(repo.url.replace("/team/", "/other/"), secret="GIT")
    assert "needs a token" in refusal()
    assert "no secret named LOST" in refusal(secret="LOST")
    assert "no secret named HOOK" in refusal(secret="GIT", options={"webhook_secret": "HOOK"})
    assert "cwd cannot be set" in refusal(secret="GIT", options={"session": {"cwd": "/srv"}})
    assert "may execute its input" in refusal(secret="GIT", options={"session": {"agent": "shell"}})
    assert repo.forge.requests == []
    client.set_secret("WRONG", "another-dummy-token")
    assert "accepted the token" in refusal(secret="WRONG")
    repo.rights = "read"
    assert "no write access" in refusal(secret="GIT")
    with pytest.raises(NotFound):
        client.watch_repository("unknown")
    assert client.watches() == []


def test_only_a_signed_webhook_wakes_the_watch(api, repo):
    client = api.client("manager")
    client.set_secret("HOOK", "dummy-hook-secret")
    client.set_repository("shop", repo.url, secret="GIT")
    path = client.watch_repository("shop", session={"agent": AGENT}, webhook_secret="HOOK")["webhook_path"]
    signed = {"X-Hub-Signature-256": "sha256=" + hmac.new(b"dummy-hook-secret", b"{}", hashlib.sha256).hexdigest()}

    def send(headers, body=b"{}", to=path):
        [watch] = api.store.open(WatchRepository).list_watches(None)
        api.store.open(WatchRepository).begin_poll(watch, datetime.now(UTC))
        return http.post(to, content=body, headers=headers).status_code, api.store.open(WatchRepository).find_watch(
            watch.id
        ).woken

    with api.http(None) as http:
        assert send(signed) == send(signed) == send({"X-Gitlab-Token": "dummy-hook-secret"}) == (204, True)
        refused = [send({}), send(signed, b"[]"), send({"X-Gitlab-Token": b"\xfc"}), send(signed, to=f"{path}x")]
        client.watch_repository("shop", session={"agent": AGENT})
        assert {*refused, send({"X-Gitlab-Token": ""}), send(signed)} == {(401, False)}


def test_reviews_need_a_bound_key_and_survive_other_changes_and_an_export(api, repo):
    client = api.client()
    assert "need --watch" in command(api, f"repo add shop {repo.url} --secret GIT --reviews pushed").stderr
    assert command(api, f"repo add shop {repo.url} --secret GIT --watch --agent claude-code-direct").exit_code == 0
    assert f"oah --url {api.url} secret set NAME --origin" in command(api, "repo set shop --reviews pushed").stderr
    client.set_secret("KEY", "dummy-provider-key", origin="https://provider.example.test")
    client.update_workspace("default", defaults={"env": {KEY: {"secret": "KEY"}}})
    assert '+ watch.reviews = "pushed"' in command(api, "repo set shop --reviews pushed").stdout
    assert command(api, "repo set shop --max-cost 2").exit_code == 0
    assert 'reviews = "pushed"' in command(api, "repo export").stdout
    assert "on, reviews when pushed" in command(api, "repo list").stdout
    assert command(api, "repo set shop --reviews requested").exit_code == 0
    assert [each["reviews"] for each in client.watches()] == ["requested"]


def test_trial_reviews_a_merged_pull_request_without_its_comments_and_writes_nothing_to_the_forge(api, repo):
    client = api.client()
    pull, fork = repo.open(branch="topic"), repo.open(branch="theirs", fork=True)
    repo.comment(pull, "This divides by zero")
    repo.update(pull, state="merged")
    client.set_repository("shop", repo.url, secret="GIT")
    assert "shop is not watched" in command(api, "repo try shop --review 1").stderr
    client.watch_repository("shop", session={"agent": AGENT}, run={"max_cost_usd": 2})
    assert "has no pull request 9" in command(api, "repo try shop --review 9").stderr
    assert "comes from a fork" in command(api, f"repo try shop --review {fork.number}").stderr
    trials = [client.run(client.try_review("shop", pull.number, rules=each)["id"]) for each in ("Be brief.", None)]
    assert [each["metadata"]["oah.watch"]["reads_rules"] for each in trials] == [False, True]
    prompt = trials[0]["input"]
    assert (prompt.endswith("Be brief."), f"git diff {BASE_COMMIT}...HEAD" in prompt, "zero" in prompt) == (
        True,
        True,
        False,
    )
    assert (trials[0]["max_cost_usd"], {each[0] for each in repo.forge.requests}) == (2, {"GET"})


def test_guides_set_up_a_watch_and_its_reviews_without_a_warning(api, repo):
    guides = Path(__file__).parents[3] / "docs/how-to"
    section = (guides / "repositories.md").read_text().partition("## 3. ")[0]
    section += (guides / "review-pull-requests.md").read_text().partition("\n## ")[0]
    lines = section.replace("\\\n", "").replace("https://git.example.com/team/shop.git", repo.url).splitlines()
    for line in lines:
        if line.startswith(("oah secret ", "oah workspace ", "oah repo ")):
            arguments = ["--url", api.url, *shlex.split(line)[1:]]
            result = CliRunner().invoke(oah, arguments, input=TOKEN, env={"OAH_API_KEY": api.secrets["admin"]})
            assert (result.exit_code, result.stderr) == (0, ""), line
            assert "no label" not in result.stdout
    assert [each["reviews"] for each in api.client().watches()] == ["pushed"]
