"""Read each choice of the console's filters and forms from the page, and send it to the real API."""

import json
from uuid import uuid4

import pytest
from playwright.sync_api import expect

from tests.support import eventually
from tests.support.harnesses.console import DESKTOP, button, chromium, console_fleet, sign_in
from tests.support.samples.quarantine import quarantine

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

WAIT_SECONDS = 90
NO_WORKERS = "vacant"
"""A pool without workers is offered every agent, and its sessions clone nothing."""
TYPED = {"label": "team=shop", "actor": "me", "cron": "@yearly", "timezone": "UTC", "max_tokens": "9000000"}
FIELDS = "select:enabled, input:is([type=text], :not([type])):enabled"
_COUNT_REQUESTS = """
    const send = fetch;
    window.pending = 0;
    window.fetch = async (url, options) => {
        if (String(url).includes("/events")) return send(url, options);
        pending++;
        try {
            const response = await send(url, options);
            await response.clone().arrayBuffer();
            return response;
        } finally {
            pending--;
        }
    };
"""
_IS_SETTLED = """async () => {
    for (let frames = 0; frames < 4; frames = pending ? 0 : frames + 1) await new Promise(requestAnimationFrame);
}"""


@pytest.fixture(scope="module")
def fleet():
    with console_fleet() as started:
        quarantine(f"sqlite:///{started.data_dir}/oah.db", 2)
        client = started.client
        client.create_workspace("team")
        client.set_secret("GIT", "dummy-token-of-the-forge")
        client.set_repository("open", "https://git.example.test/open.git")
        client.set_repository("ssh", "git@git.example.test:team/ssh.git", secret="GIT")
        client.set_repository("token", "https://git.example.test/token.git", secret="GIT")
        yield started


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=WAIT_SECONDS * 1000)
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser, fleet):
    """A page whose test fails if the API refuses any of its requests."""
    with browser.new_page(base_url=f"{fleet.url}/console/", viewport=DESKTOP) as tab:
        tab.set_default_timeout(WAIT_SECONDS * 1000)
        tab.add_init_script(_COUNT_REQUESTS)
        sign_in(tab, fleet, fleet.key)
        refused = []
        tab.on("response", lambda response: response.ok or response.status == 304 or refused.append(response))
        yield tab
        assert not [(each.url, each.request.post_data) for each in refused if "/trace" not in each.url]
        assert not tab.page_errors()


def settle(page):
    """Wait until the page has its responses, and has drawn them."""
    page.evaluate(_IS_SETTLED)
    expect(page.locator(".loading")).to_have_count(0)


def read_choices(scope):
    """Return the values of each named list in a form."""
    script = "all => all.map((each) => [each.name, [...each.options].map(({ value }) => value)])"
    return dict(scope.locator("select[name]").evaluate_all(script))


def list_views(page):
    """Yield the address of each page in the menu and of each of its tabs, while it is shown."""
    read_links = "all => all.map((each) => each.hash)"
    for section in page.get_by_label("Main").get_by_role("link").evaluate_all(read_links):
        page.goto(section)
        settle(page)
        for address in page.locator(".tabs a").evaluate_all(read_links) or [section]:
            page.goto(address)
            settle(page)
            yield address


def close_dialog(page):
    assert page.get_by_role("dialog").get_by_role("alert").all_inner_texts() == [], page.url
    page.keyboard.press("Escape")
    expect(page.locator("dialog form")).to_have_count(0)


def test_each_filter_choice_is_accepted_by_its_list_and_by_the_previews(page):
    sent = set()
    for address in list_views(page):
        for field in page.locator(".filters, .page-header").locator(FIELDS).all():
            name = (field.get_attribute("id") or "").removeprefix("filter-")
            options = field.evaluate("(each) => each.options && [...each.options].map(({ value }) => value)")
            for value in options or [TYPED.get(name, "anything")]:
                if options:
                    field.select_option(value)
                else:
                    field.fill(value)
                    field.press("Enter")
                settle(page)
                for action in page.get_by_role("button", name="all matching").all():
                    action.click()
                    settle(page)
                    close_dialog(page)
                assert page.get_by_role("alert").all_inner_texts() == [], page.url
                sent.add((address, name, value))
            page.goto(address)
            settle(page)
    assert {("#/runs", "status", "failed,timed_out"), ("#/recovery?tab=dead_letters", "kind", "poison")} <= sent


def open_form(page, opener):
    """Open a form, and fill in what it requires."""
    opener.click()
    settle(page)
    dialog = page.get_by_role("dialog")
    dialog.locator("details").evaluate_all("all => all.forEach((each) => (each.open = true))")
    for field in dialog.locator(":is(input, textarea):is([required], [name=max_tokens]):not([type=checkbox])").all():
        name = field.get_attribute("name")
        unique = f"n{uuid4().hex[:8]}"
        if name == "name" or not field.input_value():
            field.fill(f"https://example.test/{unique}" if name == "url" else TYPED.get(name, unique * 2))
    return dialog


def choose(page, choices):
    for name, value in choices.items():
        page.locator(f"dialog [name={name}]").select_option(value)
        settle(page)


def submit(page):
    """Send the open form, and wait for the API's verdict."""
    for box in page.locator("dialog [type=checkbox][required]").all():
        box.check()
    with page.expect_response(lambda response: response.request.method != "GET") as sent:
        page.locator("dialog footer .primary").click()
    assert sent.value.ok, (sent.value.request.post_data, sent.value.text())
    settle(page)
    close_dialog(page)


def test_each_choice_of_the_settings_and_schedule_forms_is_accepted(page):
    sent = set()
    for address in list_views(page):
        if not address.startswith(("#/settings", "#/schedules")):
            continue
        for label in page.locator("main header button").all_inner_texts():
            opener = button(page, label)
            found = read_choices(open_form(page, opener))
            close_dialog(page)
            agent = {"agent": "noop"} if "agent" in found else {}
            each_choice = [{name: value} for name, values in found.items() for value in values if value not in "?"]
            for choice in each_choice or [{}]:
                open_form(page, opener)
                choose(page, choice if "agent" in choice else choice | agent)
                submit(page)
                sent.update((label, value) for value in choice.values() or [None])
    assert {("Create key", "manage"), ("Set budget", "week"), ("Add webhook", None), ("New schedule", "shell")} <= sent


def open_session_form(page, **choices):
    page.goto("#/sessions")
    dialog = open_form(page, button(page, "New session"))
    dialog.locator("[name=pool]").fill(NO_WORKERS)
    settle(page)
    choose(page, choices)
    return dialog


def test_each_choice_of_a_new_session_is_accepted(page):
    """The other lists depend on the agent and the repository. Each distinct list is tried once."""
    offered = read_choices(open_session_form(page))
    close_dialog(page)
    bases = [{"repository": "", "agent": agent} for agent in offered["agent"] if agent]
    bases += [{"repository": place, "agent": "noop"} for place in offered["repository"] if place not in "?"]
    tried = set()
    for base in bases:
        found = read_choices(open_session_form(page, **base))
        submit(page)
        for name in found.keys() - {"workspace", *base}:
            if (name, *found[name]) in tried:
                continue
            tried.add((name, *found[name]))
            for value in filter(None, found[name]):
                open_session_form(page, **base, **{name: value})
                submit(page)
    assert {("auto_publish", "", "branch"), ("auto_publish", "", "branch", "pull_request")} <= tried
    assert {"effort", "permissions"} <= {name for name, *_ in tried}


def test_chosen_restriction_stays_when_the_agent_changes(page):
    dialog = open_session_form(page, agent="claude-code-direct", permissions="read_only")
    choose(page, {"agent": "shell"})
    page.reload()
    button(page, "New session").click()
    expect(dialog.locator("[name=permissions]")).to_have_value("read_only")
    expect(dialog.locator("[name=effort], [name=model]")).to_have_count(0)


@pytest.mark.parametrize(
    ("agent", "has_cwd", "starts"),
    [
        ("shell", False, ["repeat", "original"]),
        ("shell", True, []),
        ("coder", False, ["repeat", "continue", "original"]),
    ],
)
def test_each_start_of_a_requeue_is_accepted(page, fleet, tmp_path, agent, has_cwd, starts):
    client = fleet.client
    failing = "false" if agent == "shell" else json.dumps([["respond", {"error": {"code": -32602, "message": "no"}}]])
    run = client.submit(client.create_session(agent, cwd=str(tmp_path) if has_cwd else None), failing)
    for start in starts or [None]:
        client.wait(run)
        page.goto(f"#/runs/{run['id']}")
        page.reload()
        dialog = open_form(page, button(page, "Requeue"))
        assert read_choices(dialog).get("start", []) == starts
        choose(page, {"start": start} if start else {})
        submit(page)


@pytest.mark.parametrize("row", ["default 1", "worker-1"])
def test_each_ending_of_a_drain_is_accepted_and_shown(page, fleet, row):
    client = fleet.client
    run = client.submit(client.create_session("shell"), "sleep 900")
    eventually(lambda: client.run(run)["status"] == "running", within=WAIT_SECONDS)
    page.goto("#/fleet")
    actions = page.get_by_role("row", name=row).first
    opener = actions.get_by_role("button", name="Drain")
    endings = read_choices(open_form(page, opener))["then"]
    close_dialog(page)
    for ending in endings:
        open_form(page, opener).get_by_label("Deadline in minutes").fill("90")
        choose(page, {"then": ending})
        submit(page)
        eventually(lambda: client.worker("worker-1")["drain_then"] == ending, within=WAIT_SECONDS)  # noqa: B023
    expect(page.get_by_role("row", name="worker-1")).to_contain_text("Deadline in 1hThen runs fail")
    expect(page.get_by_role("row", name="default 1").first).to_contain_text("1 in use, 0 free")

    open_form(page, button(actions, "Uncordon"))
    submit(page)
    eventually(lambda: client.worker("worker-1")["drain_deadline"] is None, within=WAIT_SECONDS)
    expect(page.get_by_role("row", name="default 1").first).to_contain_text("1 in use, 7 free")
    client.cancel(run, force=True)
    client.wait(run)
