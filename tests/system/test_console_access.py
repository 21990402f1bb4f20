"""Sign out, share a tab, manage keys and save forms in the console, while things change elsewhere."""

import httpx
import pytest
from playwright.sync_api import expect

from tests.support.harnesses.console import DESKTOP, button, chromium, console_fleet, sign_in

pytestmark = pytest.mark.timeout(900)

WAIT_MS = 90_000


@pytest.fixture(scope="module")
def fleet():
    with console_fleet() as started:
        started.client.create_workspace("team")
        yield started


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=WAIT_MS)
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser, fleet):
    with browser.new_page(base_url=f"{fleet.url}/console/", viewport=DESKTOP) as tab:
        tab.set_default_timeout(WAIT_MS)
        sign_in(tab, fleet, fleet.key)
        yield tab
        assert not tab.page_errors()


def read_token(page):
    return page.evaluate("localStorage.getItem('oah.token')")


def is_valid(fleet, token):
    return httpx.get(f"{fleet.url}/v1/identity", headers={"Authorization": f"Bearer {token}"}).is_success


def test_failed_sign_out_says_so_and_a_second_link_ends_the_first_sign_in(page, fleet):
    first = read_token(page)
    page.route("**/v1/logins/current", lambda route: route.abort(), times=1)
    button(page, "Sign out").click()
    expect(page.get_by_role("dialog")).to_contain_text("You are still signed in")
    assert read_token(page) == first
    sign_in(page, fleet, fleet.key)
    assert (is_valid(fleet, first), is_valid(fleet, read_token(page))) == (False, True)


def test_next_person_in_a_tab_gets_no_unsent_prompt(page, fleet):
    def open_prompt():
        page.goto("#/schedules")
        button(page, "New schedule").click()
        return page.get_by_role("dialog").get_by_label("Prompt")

    open_prompt().fill("a private thought")
    sign_in(page, fleet, fleet.key)
    expect(open_prompt()).to_have_value("a private thought")
    sign_in(page, fleet, fleet.client.create_key("next", workspace="default", scopes=["operate"])["secret"])
    expect(open_prompt()).to_have_value("")
    assert "private thought" not in page.evaluate("JSON.stringify(sessionStorage)")


def test_admin_key_is_listed_and_revoked(page, fleet):
    key = fleet.client.create_key("leaked", scopes=["admin"])
    page.goto("#/settings?tab=keys")
    button(page.get_by_role("row", name="leaked"), "Revoke").click()
    button(page.get_by_role("dialog"), "Revoke").click()
    expect(page.get_by_role("row", name="leaked")).to_contain_text("Revoked")
    assert not is_valid(fleet, key["secret"])


def test_new_key_is_shown_although_its_dialog_was_closed_and_the_address_keeps_the_workspace(page, fleet):
    dialog, held = page.get_by_role("dialog"), []
    page.goto("#/settings")
    page.get_by_label("Workspace").select_option(label="team")
    page.get_by_role("link", name="Keys").click()
    page.reload()
    button(page, "Create key").click()
    expect(dialog).to_contain_text("In the workspace team.")
    dialog.get_by_label("Name").fill("impatient")
    page.route("**/v1/keys", lambda route: held.append(route) if route.request.method == "POST" else route.continue_())
    with page.expect_request(lambda request: request.method == "POST"):
        button(dialog, "Save").click()
    page.keyboard.press("Escape")
    expect(dialog).to_have_count(0)
    held[0].continue_()
    expect(dialog).to_contain_text("oahk_")
    assert [each["name"] for each in fleet.client.keys(workspace="team")] == ["impatient"]


def save(page, **fields):
    dialog = page.get_by_role("dialog")
    for name, value in fields.items():
        dialog.locator(f"[name={name}]").fill(value)
    button(dialog, "Save").click()
    expect(dialog).to_have_count(0)


def test_repository_form_restores_nothing_that_was_removed_elsewhere(page, fleet):
    url = "https://git.example.test/web.git"
    fleet.client.set_repository("web", url, reads=["protos"], setup="make\nmake lib", ref="next", check="make test")
    page.goto("#/settings")
    button(page, "Edit").click()
    expect(page.get_by_role("dialog")).to_be_visible()
    fleet.client.set_repository("web", url, ref="next", check="make test")
    save(page, check="make check", ref="")
    assert fleet.client.repositories() == [{"name": "web", "url": url, "check": "make check"}]


def test_schedule_form_writes_only_the_edited_prompt(page, fleet):
    run = {"input": "echo old", "metadata": {"ticket": 1234567890123456789}}
    schedule = fleet.client.create_schedule("report", "@yearly", session={"agent": "shell"}, run=run)
    page.goto(f"#/schedules/{schedule['id']}")
    button(page, "Edit").click()
    expect(page.get_by_role("dialog")).to_be_visible()
    changed = fleet.client.update_schedule("report", cron="@monthly", run=run | {"priority": 5})
    save(page, input="echo new")
    stored = fleet.client.schedule("report")
    assert (stored["cron"], stored["run"]) == ("@monthly", changed["run"] | {"input": "echo new"})


@pytest.mark.parametrize("view", ["no diff", "one turn"])
def test_publish_buttons_are_absent_unless_the_whole_diff_is_shown(page, fleet, view):
    run = fleet.client.execute("Work", agent="noop")
    session = fleet.client.session(run["session_id"])
    session |= {"repository": {"url": "u"}, "checkout": {"base_commit": "0" * 40, "pull_request_url": "https://a.test"}}
    diff = {"session_diff": {"files": 0, "id": "0" * 16}} if view == "one turn" else {}
    runs = {"items": [fleet.client.run(run["id"]) | diff]}
    page.route(f"**/v1/sessions/{session['id']}", lambda route: route.fulfill(json=session))
    page.route("**/v1/runs?*", lambda route: route.fulfill(json=runs))
    page.goto(f"#/sessions/{session['id']}?run={run['id']}")
    expect(page.get_by_text("Show the whole session" if diff else "Changes of run")).to_be_visible()
    expect(page.get_by_role("link", name="View pull request")).to_be_visible()
    expect(button(page, "Update pull request")).to_have_count(0)
