"""Sign in with OpenID Connect, against a provider whose answers the tests control."""

import re
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from urllib.parse import parse_qs, urlsplit

import pytest
from click.testing import CliRunner

from oah.adapters.oidc.provider import MAX_CONCURRENT_CALLS
from oah.bootstrap.access.sign_in import build_sign_on
from oah.cli.main import oah
from oah.client import Client
from oah.errors import InvalidRequest, NotFound, Unauthorized
from oah.runtime.credentials import load_credentials
from oah.settings.loading import load
from tests.support.mocks.mock_identity import mock_identity

pytestmark = pytest.mark.expensive

CONSOLE = "https://oah.example.test/console/"
CLAIMS = {"email": "Dev@example.test", "email_verified": True, "groups": ["dev"]}
ACCESS = [
    {"group": "dev"},
    {"group": "leads", "scope": "manage"},
    {"group": "others", "workspace": "foreign"},
    {"group": "platform", "scope": "admin"},
    {"group": "early", "workspace": "missing"},
    {"email": "Keeper@example.test", "scope": "operate"},
    {"email": "*@audit.example.test", "scope": "read"},
]
SETTINGS = {
    "client_id": "oah",
    "client_secret": "dummy",
    "console_url": "https://OAH.example.test:443/",
    "access": ACCESS,
}


class Browser:
    """Sends the console's requests."""

    def __init__(self, api, provider):
        self.api = api
        self.provider = provider
        self.http = api.http(None)
        self.configure()

    def configure(self, **changes):
        context = self.api.context
        settings = load({"oidc": {**SETTINGS, "issuer": self.provider.url, **changes}})
        sign_on = build_sign_on(settings, context.store, context.clock, context.ids)
        self.api.state.context = replace(context, sign_on=sign_on)

    def post(self, step, **body):
        return self.http.post(f"/console/sso/{step}", json={"return_to": CONSOLE, **body})

    def visit_provider(self, **claims):
        started = self.post("start").raise_for_status().json()
        return {"secret": started["secret"], **self.provider.authorize(started["url"], CLAIMS | claims)}

    def finish(self, body=None, **claims):
        return self.post("finish", **self.visit_provider(**claims) | (body or {}))

    def sign_in(self, body=None, **claims):
        return self.use(self.finish(body, **claims).raise_for_status().json()["token"])

    def use(self, key):
        self.api.clients.append(Client(self.api.url, key))
        return self.api.clients[-1]

    def close(self):
        self.http.close()
        self.api.state.context = self.api.context


@pytest.fixture
def browser(shared_api):
    with mock_identity() as provider, closing(Browser(shared_api, provider)) as opened:
        yield opened


def refusal(response):
    return response.status_code, response.json().get("code")


def test_person_keeps_one_name_across_sign_ins_and_a_key_rotation(browser):
    session = browser.sign_in().create_session("shell")
    browser.provider.rotate_key()
    again = browser.sign_in()
    assert again.sessions(actor="me")[0]["id"] == session["id"]
    record = browser.api.client().audit(action="person.signed_in")[0]
    assert session["actor"] == record["actor"] == "person:dev@example.test"
    left = datetime.fromisoformat(again.identity()["expires_at"]) - datetime.now(UTC)
    assert timedelta(hours=11) < left <= timedelta(hours=12)


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"iss": "https://other.example.test"}, "iss"),
        ({"aud": "other"}, "aud"),
        ({"aud": "other", "azp": "oah"}, "aud"),
        ({"nonce": "other"}, "nonce"),
        ({"exp": int(time.time()) - 300}, "expired"),
        ({"sub": "2"}, "sub"),
    ],
)
def test_invalid_token_is_refused(browser, claims, reason):
    response = browser.finish(**claims)
    assert refusal(response) == (401, "sign_in_failed")
    assert reason in response.json()["detail"]


def test_token_of_a_withdrawn_key_is_refused(browser):
    browser.sign_in()
    answer = browser.visit_provider()
    browser.provider.rotate_key()
    assert refusal(browser.post("finish", **answer)) == (401, "sign_in_failed")


def test_metadata_of_another_issuer_is_refused(browser):
    browser.provider.metadata["issuer"] = "https://other.example.test"
    assert refusal(browser.post("start")) == (401, "sign_in_failed")


def test_answer_works_once_and_only_with_its_own_state(browser):
    answer, other = browser.visit_provider(), browser.visit_provider()
    assert refusal(browser.post("finish", **answer | {"state": other["state"]})) == (401, "sign_in_failed")
    assert [browser.post("finish", **answer).status_code for _ in range(2)] == [200, 401]


def test_foreign_return_address_is_refused(browser):
    for address in ("https://other.example.test/console/", "//other.example.test", f"{CONSOLE}../x", f"x#{CONSOLE}"):
        assert refusal(browser.post("start", return_to=address)) == (400, "invalid_request")
    url = browser.post("start", return_to=f"{CONSOLE}#/runs?status=failed").json()["url"]
    assert parse_qs(urlsplit(url).query)["redirect_uri"] == [CONSOLE]


@pytest.mark.parametrize(
    ("claims", "name", "scope"),
    [
        ({"groups": ["dev", "leads"]}, "dev@example.test", "manage"),
        ({"groups": "platform"}, "dev@example.test", "admin"),
        ({"groups": None, "email": "keeper@example.test"}, "keeper@example.test", "operate"),
        ({"groups": ["early"], "email": "a@audit.example.test"}, "a@audit.example.test", "read"),
        ({"email": "keeper@example.test", "email_verified": False}, "id:1", "run"),
    ],
)
def test_rules_give_the_highest_scope(browser, claims, name, scope):
    identity = browser.sign_in(**claims).identity()
    assert (identity["name"], identity["scopes"][-1]) == (name, scope)


@pytest.mark.parametrize(
    "claims",
    [
        {"groups": ["sales"]},
        {"groups": ["early"]},
        {"email": "keeper@example.test", "email_verified": "false"},
        {"email": "\N{KELVIN SIGN}eeper@example.test"},
        {"email": "a@not-audit.example.test"},
    ],
)
def test_person_without_a_rule_gets_nothing_and_is_told(browser, claims):
    before = browser.api.client().keys()
    response = browser.finish(**{"groups": [], **claims})
    assert refusal(response) == (403, "no_access")
    assert "administrator" in response.json()["hint"]
    assert browser.api.client().keys() == before


def test_userinfo_verifies_only_its_own_address(browser):
    for address, status in (("dev@example.test", 403), ("keeper@example.test", 200)):
        browser.provider.userinfo |= {"email": address, "email_verified": True}
        started = browser.post("start").json()
        answer = browser.provider.authorize(started["url"], {"email": "keeper@example.test"})
        assert browser.post("finish", secret=started["secret"], **answer).status_code == status


@pytest.mark.parametrize(("status", "outcome"), [(401, 200), (403, 200), (429, 503), (500, 503)])
def test_refused_userinfo_leaves_the_claims_of_the_id_token(browser, status, outcome):
    browser.provider.userinfo_status = status
    assert browser.finish().status_code == outcome


def test_provider_without_a_key_pair_is_named(browser):
    browser.provider.sign_with_secret()
    response = browser.finish()
    assert refusal(response) == (401, "sign_in_failed") and "key pair" in response.json()["hint"]


@pytest.mark.parametrize(
    ("changes", "scopes"),
    [({}, "openid email profile groups"), ({"access": [{"email": "*@example.test"}]}, "openid email profile")],
)
def test_groups_are_requested_only_if_a_rule_needs_them(browser, changes, scopes):
    browser.provider.metadata["scopes_supported"] = ["openid", "email", "profile", "groups"]
    browser.configure(**changes)
    assert parse_qs(urlsplit(browser.post("start").json()["url"]).query)["scope"] == [scopes]


def test_claims_can_have_other_names(browser):
    browser.configure(groups_claim="roles", name_claim="login")
    identity = browser.sign_in(roles=["leads"], login="dev7").identity()
    assert (identity["actor"], identity["scopes"][-1]) == ("person:dev7", "manage")
    assert "'login'" in browser.finish(roles=["leads"]).json()["detail"]


@pytest.mark.parametrize(
    "claims", [{"realm_access": {"roles": ["leads"]}}, {"realm_access.roles": ["leads"], "realm_access": {"roles": []}}]
)
def test_groups_claim_can_be_nested(browser, claims):
    browser.configure(groups_claim="realm_access.roles")
    assert browser.sign_in(**claims).identity()["scopes"][-1] == "manage"
    assert refusal(browser.finish(realm_access="leads")) == (403, "no_access")


@pytest.mark.parametrize(("offered", "prompt"), [(None, "login"), (["login", "select_account"], "select_account")])
def test_person_can_ask_for_another_account(browser, offered, prompt):
    def read_prompt(**body):
        return parse_qs(urlsplit(browser.post("start", **body).json()["url"]).query).get("prompt")

    if offered:
        browser.provider.metadata["prompt_values_supported"] = offered
    assert (read_prompt(), read_prompt(choose_account=True)) == (None, [prompt])


def test_link_opens_another_workspace_only_for_its_members(browser):
    session = browser.api.client("foreigner").create_session("shell")
    link = {"return_to": f"{CONSOLE}#/sessions/{session['id']}"}
    with pytest.raises(NotFound):
        browser.sign_in(link).session(session)
    assert refusal(browser.finish({"workspace": "foreign"})) == (403, "no_access")
    member = browser.sign_in(link, groups=["leads", "others"])
    assert (member.session(session)["id"], member.identity()["scopes"][-1]) == (session["id"], "run")


def test_sign_in_ends_with_its_lifetime_or_a_sign_out(browser):
    token = browser.finish(email="brief@example.test").json()["token"]
    browser.http.delete("/v1/logins/current", headers={"authorization": f"Bearer {token}"})
    browser.configure(lifetime_hours=1e-9)
    with pytest.raises(Unauthorized, match="sign-in has expired"):
        browser.sign_in(email="brief@example.test").identity()
    assert "brief@example.test" not in str(browser.api.client().keys())


@pytest.mark.journey
def test_ending_access_revokes_sign_ins_and_the_keys_that_descend_from_them(browser):
    def revoke(key_name, *flags):
        arguments = ["--url", browser.api.url, "key", "revoke", "--person", "Leaver@example.test", *flags]
        return CliRunner().invoke(oah, arguments, env={"OAH_API_KEY": browser.api.secrets[key_name]})

    colleague = browser.sign_in()
    person = browser.sign_in(email="leaver@example.test", groups=["leads"])
    script = browser.use(person.create_key("script", scopes=["manage"])["secret"])
    nested = browser.use(script.create_key("nested")["secret"])
    assert "no sign-ins or keys" in revoke("foreigner").output
    assert revoke("manager", "--keep-keys").exit_code == 0
    with pytest.raises(Unauthorized, match="sign-in was revoked"):
        person.identity()
    assert nested.identity()["actor"].startswith("key:")
    assert "nested" in revoke("manager").output
    for client in (script, nested):
        with pytest.raises(Unauthorized):
            client.identity()
    assert (revoke("manager").exit_code, colleague.identity()["name"]) == (0, "dev@example.test")


def test_person_can_be_revoked_by_their_actor(browser):
    actor = browser.sign_in(email="listed@example.test").identity()["actor"]
    assert [key["person"] for key in browser.api.client().revoke_person(actor)] == ["listed@example.test"]


@pytest.mark.journey
def test_command_says_how_to_renew_an_ended_sign_in(browser):
    started = browser.post("terminal").json()
    browser.finish({"terminal_code": started["code"]}, email="ended@example.test")
    browser.api.client().revoke_person("ended@example.test")
    result = CliRunner().invoke(oah, ["--url", browser.api.url, "run", "list"], env={"OAH_API_KEY": started["key"]})
    assert result.stderr == "error: your sign-in was revoked (hint: run `oah login --sso` again)\n"


def test_person_revoked_on_another_replica_cannot_create_a_key(browser):
    person = browser.sign_in(groups=["leads"])
    browser.api.store.access.revoke_person(person.identity()["name"], None, keep_keys=False, by="test")
    with pytest.raises(Unauthorized):
        person.create_key("late")


def test_keys_and_sign_ins_work_while_the_provider_is_down(browser):
    person, answer = browser.sign_in(), browser.visit_provider()
    browser.provider.is_down = True
    assert refusal(browser.post("start")) == refusal(browser.post("finish", **answer)) == (503, "unavailable")
    assert person.workspaces() == browser.api.client("runner").workspaces()
    assert re.search(rb'oah_sign_ins_total{result="unavailable"} [1-9]', browser.api.context.exposition()[0])


def test_silent_provider_occupies_few_threads(browser):
    count = MAX_CONCURRENT_CALLS + 1
    with ThreadPoolExecutor(count) as pool, socket.create_server(("127.0.0.1", 0)) as silent:
        browser.configure(issuer=f"http://127.0.0.1:{silent.getsockname()[1]}")
        first = next(as_completed(pool.submit(browser.post, "start") for _ in range(count)))
        assert "too many sign-ins" in first.result().text


def test_terminal_key_works_only_after_its_code_was_entered(browser):
    started = browser.post("terminal").json()
    terminal, body = browser.use(started["key"]), {"terminal_code": f" {started['code'].lower()} "}
    browser.api.store.logins.create_terminal_login("OLD", "digest", timedelta(seconds=-1), limit=10)
    for code in ("AAAA-AAAA", "OLD", ""):
        assert refusal(browser.finish({"terminal_code": code})) == (401, "sign_in_failed")
    assert refusal(browser.finish(body, groups=[])) == (403, "no_access")
    with pytest.raises(Unauthorized):
        terminal.identity()
    assert browser.finish(body).json()["token"] is None
    assert refusal(browser.finish(body)) == (401, "sign_in_failed")
    assert terminal.identity()["actor"] == "person:dev@example.test"
    session = terminal.create_session("shell")["id"]
    for spelling in ("person:Dev@example.test", "dev@example.test"):
        assert session in [each["id"] for each in terminal.sessions(actor=spelling)]


def test_renewal_keeps_the_workspace(shared_api, tmp_path, monkeypatch):
    asked = []
    key = shared_api.secrets["runner"]
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("oah.cli.commands.start.login.fetch_key", lambda _, name: asked.append(name) or key)
    for arguments in ([shared_api.url, "--workspace", "lab"], []):
        assert CliRunner().invoke(oah, ["login", "--sso", *arguments]).exit_code == 0
    assert asked == ["lab", "lab"]


@pytest.mark.parametrize("page", ["/console", "/console/", "/console/#/sessions/ses_1?tab=files"])
def test_login_takes_the_address_of_a_console_page(shared_api, tmp_path, monkeypatch, page):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    result = CliRunner().invoke(oah, ["login", shared_api.url + page], input=shared_api.secrets["runner"])
    assert (result.exit_code, load_credentials().url) == (0, shared_api.url)


def test_login_without_single_sign_on_says_so(shared_api, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert "offers no single sign-on" in CliRunner().invoke(oah, ["login", "--sso", shared_api.url]).output
    assert not load_credentials().keys


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"issuer": "http://id.example.test"}, "https URL"),
        ({"client_id": None}, "CLIENT_ID"),
        ({"access": []}, "a rule in"),
        ({"access": [{"scope": "run"}]}, "either group or email"),
        ({"access": [{"email": "*"}]}, "(?i)email"),
        ({"access": [{"group": "a", "scope": "admin", "workspace": "shop"}]}, "all workspaces"),
        ({}, "needs Authlib"),
    ],
)
def test_incomplete_setup_is_reported_at_startup(changes, message, monkeypatch):
    monkeypatch.setitem(sys.modules, "oah.adapters.oidc.provider", None)
    with pytest.raises(InvalidRequest, match=message):
        build_sign_on(load({"oidc": {**SETTINGS, "issuer": "https://id.example.test", **changes}}), None, None, None)
