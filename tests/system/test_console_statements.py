"""Check what the console says after things have changed, and use it from a second tab, a keyboard and a phone."""

import json
import re
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from playwright.sync_api import expect

from tests.support import eventually
from tests.support.harnesses.console import DESKTOP, PHONE, button, chromium, console_fleet, sign_in
from tests.support.mocks.mock_identity import mock_identity
from tests.support.samples.quarantine import quarantine
from tests.support.waiting import until_exists

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

WAIT_SECONDS = 90
ADMIN = "admin of this machine"
LAPTOP = {"width": 1280, "height": 800}
NARROW_GIF = "R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw=="
WIDE_GIF = "R0lGODlhAgABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw=="


@pytest.fixture(scope="module")
def provider():
    with mock_identity() as started:
        yield started


@pytest.fixture(scope="module")
def fleet(provider):
    access = [{"group": "dev", "workspace": name, "scope": "run"} for name in ("default", "team")]
    settings = {"ISSUER": provider.url, "CLIENT_ID": "oah", "CLIENT_SECRET": "dummy", "ACCESS": json.dumps(access)}
    with console_fleet(**{f"OAH_OIDC__{name}": value for name, value in settings.items()}) as started:
        quarantine(f"sqlite:///{started.data_dir}/oah.db", 4)
        started.client.create_workspace("team")
        yield started


@pytest.fixture(scope="module")
def client(fleet):
    return fleet.client


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=WAIT_SECONDS * 1000)
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser, fleet):
    with browser.new_context(base_url=f"{fleet.url}/console/", viewport=DESKTOP) as context:
        context.set_default_timeout(WAIT_SECONDS * 1000)
        tab = context.new_page()
        sign_in(tab, fleet, fleet.key)
        yield tab
        assert not [error for each in context.pages for error in each.page_errors()]


def open_turn(page, client, agent, prompt, **session):
    run = client.submit(client.create_session(agent, **session), prompt if agent == "shell" else json.dumps(prompt))
    page.goto(f"#/sessions/{run['session_id']}")
    return run


def read_confirmation(page, address, row, label):
    page.goto(address)
    button(page.get_by_role("row", name=row), label).click()
    return page.get_by_role("dialog")


def test_home_says_what_it_accepts_instead_of_a_bare_repository(page):
    page.goto("#/home")
    page.get_by_label("Prompt").fill("work")
    page.locator("[name=agent]").select_option("noop")
    page.locator("select[name=repository]").select_option(label="URL or directory…")
    page.get_by_label("Address").fill("/srv/shop.git")
    button(page, "Start").click()
    expect(page.get_by_role("alert")).to_contain_text("bare repository. Enter an HTTP, HTTPS or SSH URL")


def test_earlier_image_follows_its_file_and_one_outside_is_explained(page, client):
    run = open_turn(page, client, "shell", f"echo {NARROW_GIF} | base64 -d > a.gif; echo a.gif /elsewhere/b.png")
    image = page.get_by_role("article").first.locator("img")
    expect(image).to_have_js_property("naturalWidth", 1)
    expect(page.get_by_text("outside the session's directory are not shown: /elsewhere/b.png")).to_be_visible()
    client.submit(run["session_id"], f"echo {WIDE_GIF} | base64 -d > a.gif")
    expect(image).to_have_js_property("naturalWidth", 2)


def test_removed_prompt_keeps_its_place_and_a_turn_keeps_its_open_call(page, client, tmp_path):
    call = {"sessionUpdate": "tool_call", "toolCallId": "1", "title": "Look", "rawInput": {"command": "ls -l"}}
    script = [["update", call], ["shell", until_exists(tmp_path / "go")], ["say", "Done."]]
    run = open_turn(page, client, "coder", script)
    page.locator(".step summary").click()
    client.submit(run["session_id"], "never mind")
    button(page, "Remove").click()
    badges = page.locator("article .spread .badge")
    expect(badges).to_have_text(["Running", "Removed"])
    (tmp_path / "go").touch()
    expect(badges).to_have_text(["Completed", "Removed"])
    expect(page.locator("article .markdown")).to_have_text(["Done."])
    expect(page.locator(".step[open] .code")).to_have_text("ls -l")


def test_fork_is_named_after_its_source(page, client):
    open_turn(page, client, "shell", "echo kept > notes")
    button(page, "Fork").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Fork of echo kept > notes")


def test_quarantine_fits_a_laptop_drops_a_dismissed_run_and_counts_no_manual_requeue(page, client):
    client.requeue("q00000")
    client.note("q00001", "The disk was full, and somebody has replaced it since.")
    page.set_viewport_size(LAPTOP)
    page.goto("#/recovery")
    expect(page.locator("section", has_text="Main reasons").locator(".spread")).to_have_text(["Worker lost3"])
    page.get_by_label("Select q00002").check()
    assert page.locator(".table").evaluate("(table) => table.scrollWidth <= table.clientWidth")
    button(page.get_by_role("row", name="q00001"), "Dismiss").click()
    button(page.get_by_role("dialog"), "Dismiss").click()
    expect(page.get_by_role("row", name="q00001")).to_have_count(0)
    expect(page.get_by_label("Select q00002")).to_be_checked()

    waiting = {"state": "queued", "total": None, "done": 0, "ended_at": None, "items": []}
    page.route("**/v1/jobs/**", lambda route: route.fulfill(json=waiting))
    button(page, "Requeue all").click()
    button(page, "Requeue 2 runs").click()
    expect(page.get_by_role("dialog")).to_contain_text("0 of 2")
    expect(page.get_by_role("dialog")).not_to_contain_text("No items")


def test_cordon_of_a_pool_says_that_it_leaves_out_later_workers(page):
    expect(read_confirmation(page, "#/fleet", re.compile("^default"), "Cordon")).to_contain_text("joins later")


def test_change_shows_the_whole_reason_of_a_failed_repository(page):
    note = f"exit_nonzero: exit status 3: {'a/long/path' * 20} does not exist"
    row = {"repository": "shop", "state": "failed", "note": note, "usage": {}}
    totals = {"states": {"failed": 1}, "files": 0, "insertions": 0, "deletions": 0, "usage": {}}
    change = {"name": "bump", "items": [row], "totals": totals}
    page.route("**/v1/changes/bump*", lambda route: route.fulfill(json=change))
    page.goto("#/changes/bump")
    for size in (LAPTOP, PHONE):
        page.set_viewport_size(size)
        expect(page.get_by_text(note)).to_be_visible()
        for each in (page.get_by_text(note), page.locator(".table")):
            assert each.evaluate("(element) => element.scrollWidth <= element.clientWidth")


def test_mailbox_names_its_workspace_and_sender_and_shows_coloured_text(page, client):
    client.create_mailbox("logs", workspace="team")
    client.send_message("logs", "\x1b[31mfailed\x1b[0m", workspace="team")
    page.goto("#/mailboxes/logs?workspace=team")
    expect(page.locator(".page-header")).to_contain_text("In the workspace team.")
    expect(page.locator("[data-label=Sender]")).to_have_text(ADMIN)
    button(page, "Read").click()
    expect(page.locator("dialog .code")).to_have_text("failed")
    page.keyboard.press("Escape")
    page.get_by_role("link", name="Settings").click()
    expect(page.get_by_label("Workspace").locator(":checked")).to_have_text("team")


def test_deletions_name_what_depends_on_them(page, client):
    client.set_secret("GIT", "dummy-token-of-the-forge")
    client.set_repository("svc-1", "https://git.example.test/svc-1.git", secret="GIT")
    session = {"agent": "shell", "repository": {"name": "svc-*"}}
    client.create_schedule("bump", "@yearly", change="bump", session=session, run={"input": "true"})
    url = "https://hooks.example.test/runs"
    client.update_webhook(client.create_webhook(url), active=False)
    for tab, row, label, text in (
        ("repositories", "svc-1", "Delete", "will leave it out: bump"),
        ("secrets", "GIT", "Delete", "These repositories use it: svc-1"),
        ("webhooks", url, "Delete", url),
        ("keys", ADMIN, "Revoke", "can lock you out"),
    ):
        expect(read_confirmation(page, f"#/settings?tab={tab}", row, label)).to_contain_text(text)
    client.delete_schedule("bump")
    client.delete_repository("svc-1")


def test_errors_use_the_labels_of_the_form(page):
    for tab, label, fields, text in (
        ("budget", "Set budget", {"max_cost_usd": "0"}, "Cost in US dollars should be greater than 0"),
        ("secrets", "Add secret", {"name": "a/b", "value": "dummy"}, "“a/b” is not a valid name"),
    ):
        page.goto(f"#/settings?tab={tab}")
        button(page, label).click()
        for name, value in fields.items():
            page.locator(f"dialog [name={name}]").fill(value)
        button(page, "Save").click()
        expect(page.get_by_role("alert")).to_contain_text(text)


def test_schedule_takes_a_padded_time_zone_and_its_actor_is_named_and_found(page, client):
    schedule = client.create_schedule("report", "@yearly", session={"agent": "noop"}, run={"input": "report"})
    page.goto(f"#/schedules/{schedule['id']}")
    button(page, "Edit").click()
    page.get_by_label("Time zone").fill("Europe/Berlin ")
    button(page, "Save").click()
    expect(page.locator(".page-header")).to_contain_text("Europe/Berlin")
    button(page, "Run now").click()
    expect(page.locator("[data-label=Detail]")).to_have_text(f"Started by {ADMIN}")
    client.execute("by the admin", agent="noop")
    for section in ("runs", "sessions"):
        page.goto(f"#/{section}?{urlencode({'actor': ADMIN, 'q': 'by the admin'})}")
        expect(page.get_by_role("heading", name=section)).to_be_visible()
        expect(page.locator("tbody tr")).to_have_count(1)


def test_used_link_keeps_the_sign_in(page, fleet):
    page.goto(sign_in(page, fleet, fleet.key))
    expect(page.get_by_text(f"You are still signed in as {ADMIN}")).to_be_visible()
    page.get_by_role("link", name="Fleet").click()
    expect(page.get_by_text("still signed in")).to_have_count(0)


def test_person_signs_in_and_switches_the_workspace(page, provider):
    def approve(route):
        claims = {"email": "ann@example.test", "email_verified": True, "groups": ["dev"]}
        back = dict(parse_qsl(urlsplit(route.request.url).query))["redirect_uri"]
        answer = urlencode(provider.authorize(route.request.url, claims))
        route.fulfill(status=302, headers={"location": f"{back}?{answer}"})

    page.route(re.compile(f"^{provider.url}/authorization"), approve)
    with page.expect_event("load"):
        button(page, "Sign out").click()
    button(page, "Continue with single sign-on").click()
    expect(page.locator(".account")).to_contain_text("ann@example.test")
    button(page, "Switch workspace").click()
    button(page, "Switch").click()
    expect(page.locator(".account")).to_contain_text("team")


def test_stop_ends_a_turn_that_waits_for_an_approval(page, client):
    page.set_viewport_size(LAPTOP)
    run = open_turn(page, client, "coder", [["ask", "rm -r build"]])
    assert page.get_by_label("Instead of this").bounding_box()["width"] >= 250
    button(page, "Stop").click()
    expect(page.locator("article .spread .badge")).to_have_text("Cancelled")
    expect(page.locator(".question")).to_have_count(0)
    assert client.run(run)["status"] == "cancelled"


def test_turn_that_waits_for_an_approval_can_be_interrupted_but_not_steered(page, client):
    open_turn(page, client, "coder", [["ask", "rm -r build"]])
    expect(page.locator(".question")).to_be_visible()
    page.get_by_label("Prompt").fill("yes")
    page.get_by_label("Other ways to send").click()
    expect(page.locator(".menu button")).to_have_text([re.compile("^Interrupt")])
    page.get_by_role("button", name="Interrupt").click()
    expect(page.locator("article .spread .badge")).to_have_text(["Cancelled", "Completed"])
    expect(page.locator("article .markdown").last).to_contain_text("yes")


def test_stale_tab_cannot_answer_the_next_question(page, client):
    run = open_turn(page, client, "coder", [["ask", "ls"], ["ask", "rm -r build"]])
    expect(page.locator(".question")).to_contain_text("ls")
    page.evaluate("Object.defineProperty(document, 'hidden', { value: true })")  # A hidden tab stops polling.
    shown = client.run(run)
    page.route(f"**/v1/runs/{run['id']}", lambda route: route.fulfill(json=shown))
    other = page.context.new_page()
    other.goto(page.url)
    button(other.locator(".question"), "Yes").click()
    expect(other.locator(".question")).to_contain_text("rm -r build")
    button(page.locator(".question"), "Yes").click()
    expect(page.get_by_role("alert")).to_be_visible()
    assert "rm -r build" in client.run(run)["question"]["text"]
    client.cancel(run, force=True)


def tab_to(page, target):
    """Press Tab until an element has the focus."""
    expect(target).to_be_enabled()
    for _ in range(80):
        if target.evaluate("(element) => element === document.activeElement"):
            return
        page.keyboard.press("Tab")
    pytest.fail(f"the keyboard does not reach {target}")


def test_keyboard_alone_approves_sends_and_confirms(page, client):
    run = open_turn(page, client, "coder", [["ask", "rm -r build"]])
    tab_to(page, button(page.locator(".question"), "Yes"))
    page.keyboard.press("Enter")
    expect(page.locator("article .spread .badge")).to_have_text("Completed")
    tab_to(page, page.get_by_label("Prompt"))
    page.keyboard.type("more")
    page.keyboard.press("Control+Enter")
    expect(page.locator("article .spread .badge")).to_have_text(["Completed", "Completed"])
    tab_to(page, button(page, "Close session"))
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    expect(button(page, "Close session")).to_be_focused()
    page.keyboard.press("Enter")
    tab_to(page, button(page.get_by_role("dialog"), "Close session"))
    page.keyboard.press("Enter")
    eventually(lambda: client.session(run["session_id"])["state"] != "open", within=WAIT_SECONDS)


def test_forms_fit_a_phone(page):
    page.set_viewport_size(PHONE)
    for address, label in (
        ("sessions", "New session"),
        ("schedules", "New schedule"),
        ("settings", "Add repository"),
        ("settings?tab=keys", "Revoke"),
        ("settings?tab=budget", "Set budget"),
        ("fleet", "Drain"),
        ("runs?status=failed", "Requeue all matching"),
    ):
        page.goto(f"#/{address}")
        button(page, label).first.click()
        expect(page.get_by_role("dialog")).to_be_visible()
        expect(page.locator(".loading")).to_have_count(0)
        for selector in ("html", "dialog"):
            assert page.locator(selector).evaluate("(each) => each.scrollWidth <= each.clientWidth"), address


def test_shortened_drain_moves_a_turn_and_the_header_doubts_its_usage(page, client, fleet, tmp_path):
    call = {"sessionUpdate": "tool_call", "toolCallId": "1", "title": "Wait"}
    run = open_turn(page, client, "coder", [["update", call], ["shell", until_exists(tmp_path / "go")]])
    expect(page.locator(".step")).to_be_visible()
    for label, minutes in (("Drain", "90"), ("Change drain", "0")):
        dialog = read_confirmation(page, "#/fleet", "worker-1", label)
        dialog.get_by_label("Deadline in minutes").fill(minutes)
        button(dialog, "Drain").click()
        expect(dialog).to_have_count(0)
    fleet.wait_exit("worker-1", within=WAIT_SECONDS)
    (tmp_path / "go").touch()
    fleet.restart("worker-1")
    client.wait(run)
    page.goto(f"#/sessions/{run['session_id']}")
    expect(page.locator(".page-header")).to_contain_text("an interrupted attempt's usage may be missing")
