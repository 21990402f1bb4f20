"""Repeat the console's actions after a lost response and by a double click, and return to its drafts."""

import base64
from collections.abc import Callable
from dataclasses import dataclass
from uuid import uuid4

import pytest
from playwright.sync_api import Locator, expect

from tests.support.harnesses.console import DESKTOP, button, chromium, console_fleet, sign_in
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(900)

WAIT_SECONDS = 90
PIXEL = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="


@pytest.fixture(scope="module")
def fleet():
    with console_fleet() as started:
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
    with browser.new_page(base_url=f"{fleet.url}/console/", viewport=DESKTOP) as tab:
        tab.set_default_timeout(WAIT_SECONDS * 1000)
        sign_in(tab, fleet, fleet.key)
        yield tab
        assert not tab.page_errors()
        assert not [message.text for message in tab.console_messages() if "Content Security Policy" in message.text]


@dataclass
class Action:
    """`reach` leads from a fresh load of the page to the button, which posts to `route`. `count` counts its effects."""

    route: str
    reach: Callable[[], Locator]
    count: Callable[[], int]


def count_runs(client, text):
    return lambda: len(list(client.runs(q=text)))


def start(page, client, name):
    page.goto("#/home")
    page.get_by_label("Prompt").fill(name)
    page.locator("[name=agent]").select_option("noop")

    def reach():
        expect(page.locator("[name=agent]")).to_have_value("noop")
        return button(page, "Start")

    return Action("sessions/*/runs", reach, count_runs(client, name))


def send(page, client, name):
    page.goto(f"#/sessions/{client.create_session(agent='noop')['id']}")
    page.get_by_label("Prompt").fill(name)
    return Action("sessions/*/runs", lambda: page.locator("button[value=enqueue]"), count_runs(client, name))


def run_now(page, client, name):
    schedule = client.create_schedule(name, "@yearly", session={"agent": "noop"}, run={"input": name})
    page.goto(f"#/schedules/{schedule['id']}")
    return Action("schedules/*/trigger", lambda: button(page, "Run now"), count_runs(client, name))


def finish_run(client, name):
    session = client.create_session(agent="shell")
    return client.wait(client.submit(session, f"echo {name} > note"))


def fork(page, client, name):
    session = finish_run(client, name)["session_id"]
    page.goto(f"#/sessions/{session}")

    def count():
        return sum(each["forked_from"] == session for each in client.sessions())

    return Action("sessions/*/fork", lambda: button(page, "Fork"), count)


def restart(page, client, name):
    page.goto(f"#/runs/{finish_run(client, name)['id']}")

    def reach():
        button(page, "Requeue").click()
        page.locator("[name=start]").select_option("original")
        return button(page, "Requeue 1 run")

    return Action("runs/*/requeue", reach, lambda: count_runs(client, name)() - 1)


def form(page, address, label, **fields):
    page.goto(address)

    def reach():
        button(page, label).click()
        for name, value in fields.items():
            field = page.get_by_role("dialog").locator(f"[name={name}]")
            field.select_option(value) if name == "agent" else field.fill(value)
        return button(page, "Save")

    return reach


def count_named(items, field, value):
    return lambda: sum(each[field] == value for each in items())


def add_schedule(page, client, name):
    reach = form(page, "#/schedules", "New schedule", name=name, input="x", cron="@yearly", agent="noop")
    return Action("schedules", reach, count_named(client.schedules, "name", name))


def add_webhook(page, client, name):
    url = f"https://hooks.example.test/{name}"
    reach = form(page, "#/settings?tab=webhooks", "Add webhook", url=url)

    def count():
        webhooks = [each for each in client.webhooks() if each["url"] == url]
        for each in webhooks:
            client.update_webhook(each, active=False)  # No later run is delivered.
        return len(webhooks)

    return Action("webhooks", reach, count)


ACTIONS = pytest.mark.parametrize("prepare", [start, send, run_now, fork, restart, add_schedule, add_webhook])


def await_action(page, click):
    """Wait until the page has finished the action of a click."""
    page.evaluate("window.finished = false; addEventListener('oah:changed', () => (window.finished = true))")
    click()
    page.wait_for_function("() => window.finished")


@ACTIONS
def test_action_that_is_repeated_after_a_lost_response_and_a_reload_acts_once(page, client, prepare):
    action = prepare(page, client, uuid4().hex)

    def lose_response(route):
        if route.request.method != "POST":
            return route.continue_()
        assert route.fetch().ok
        return route.abort()

    page.route(f"**/v1/{action.route}", lose_response)
    action.reach().click()
    expect(page.get_by_role("alert").filter(has_text="cannot be reached").first).to_be_visible()
    page.unroute(f"**/v1/{action.route}")
    assert action.count() == 1
    page.reload()
    await_action(page, action.reach().click)
    assert action.count() == 1


@ACTIONS
def test_double_click_acts_once_although_the_api_answers_between_the_clicks(page, client, prepare):
    action = prepare(page, client, uuid4().hex)
    target, posts = action.reach(), []
    page.on("request", lambda request: request.method == "POST" and posts.append(request.url))
    await_action(page, target.click)
    before = len(posts)
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    page.evaluate("() => fetch('../healthz').then(() => null)")
    assert (action.count(), len(posts)) == (1, before)


def test_lost_requeue_is_not_repeated_after_the_run_has_finished_again(page, client):
    run = client.wait(client.submit(client.create_session(agent="noop"), "short"))
    page.goto(f"#/runs/{run['id']}")
    button(page, "Requeue").click()
    confirm = button(page, "Requeue 1 run")
    expect(confirm).to_be_enabled()
    page.route("**/v1/runs/requeue", lambda route: (route.fetch(), route.abort()), times=1)
    await_action(page, confirm.click)
    assert client.wait(run)["attempt"] == 2
    confirm.click()
    expect(page.get_by_role("dialog")).to_contain_text("Skipped")
    assert (client.run(run)["attempt"], client.run(run)["status"]) == (2, "completed")


@pytest.mark.parametrize("verb", ["Cancel", "Requeue"])
def test_action_on_all_pages_leaves_out_a_run_that_matches_after_the_preview(page, client, verb):
    session = client.create_session(agent="noop", labels={"pages": verb})
    client.pause_session(session)

    def add_run():
        run = client.submit(session, "work")
        if verb == "Requeue":
            client.cancel(run)
        return run

    before, after = ("queued", "cancelled") if verb == "Cancel" else ("cancelled", "queued")
    listed = [add_run() for _ in range(3)]
    page.goto(f"#/runs?limit=2&since=1h&status={before}&label=pages%3D{verb}")
    button(page, f"{verb} all matching").click()
    expect(button(page, f"{verb} 3 runs")).to_be_enabled()
    late = add_run()
    button(page, f"{verb} 3 runs").click()
    expect(page.get_by_role("dialog")).to_contain_text("1 more run started to match")
    eventually(lambda: {client.run(run)["status"] for run in listed} == {after}, within=WAIT_SECONDS)
    assert client.run(late)["status"] == before


def test_requeue_of_all_pages_says_how_to_include_cancelled_runs(page, client):
    session = client.create_session(agent="noop", labels={"pages": "any"})
    client.pause_session(session)
    client.cancel(client.submit(session, "work"))
    page.goto("#/runs?label=pages%3Dany")
    button(page, "Requeue all matching").click()
    expect(page.get_by_role("dialog")).to_contain_text("No items")
    expect(page.get_by_role("dialog")).to_contain_text("set Status to Cancelled")


def test_budget_form_keeps_a_limit_that_was_changed_elsewhere(page, client):
    client.set_budget("default", max_tokens=10**9, max_cost_usd=50)
    save = form(page, "#/settings?tab=budget", "Set budget", max_tokens="2000000000")()
    client.set_budget("default", max_tokens=10**9, max_cost_usd=5)
    await_action(page, save.click)
    budget = client.usage()["budget"]
    client.remove_budget("default")
    assert (budget["max_tokens"], budget["max_cost_usd"]) == (2 * 10**9, 5)


def test_home_keeps_its_choices_and_a_refused_prompt_leaves_no_open_session(page, client):
    page.goto("#/home")
    page.get_by_label("Prompt").fill("/unknown")
    page.locator("[name=agent]").select_option("noop")
    page.get_by_text("More options").click()
    page.get_by_label("Title").fill("refused")
    page.reload()
    expect(page.get_by_label("Title")).to_have_value("refused")
    expect(page.locator("[name=agent]")).to_have_value("noop")
    page.route("**/v1/sessions/*/runs", lambda route: route.fulfill(status=429, json={"detail": "too many runs"}))
    button(page, "Start").click()
    expect(page.get_by_role("alert")).to_contain_text("Too many runs")
    expect(page.get_by_label("Prompt")).to_have_value("/unknown")
    assert [each["state"] for each in client.sessions(q="refused")] == ["closed"]


def test_two_files_of_one_name_survive_a_reload(page, client):
    session = client.create_session(agent="coder")
    page.goto(f"#/sessions/{session['id']}")
    for content in (b"one", b"two"):
        file = {"name": "image.png", "mimeType": "image/png", "buffer": content}
        page.locator("[type=file]").set_input_files(file)
    expect(page.locator(".pending code")).to_have_text(["image.png", "image-2.png"])
    page.reload()
    page.get_by_label("Prompt").fill("true")
    button(page, "Send").click()
    expect(page.locator(".attached .chip")).to_have_text(["image.png", "image-2.png"])
    expect(page.locator(".pending")).to_have_count(0)


def test_reply_shows_the_sessions_images_and_loads_nothing_else(page, client):
    script = f"echo {PIXEL} | base64 -d > shot.png; echo '<svg/>' > logo.svg"
    names = 'echo "$PWD/shot.png" logo.svg missing.png https://images.example.test/a.png'
    run = client.wait(client.submit(client.create_session(agent="shell"), f"{script}; {names}"))
    page.goto(f"#/sessions/{run['session_id']}?tab=files")
    expect(page.get_by_role("article").locator("img")).to_have_js_property("naturalWidth", 1)
    button(page.get_by_role("row", name="shot.png"), "View").click()
    expect(page.get_by_role("dialog").locator("img")).to_have_js_property("naturalWidth", 1)
    assert client.download_file(run["session_id"], "shot.png") == base64.b64decode(PIXEL)


def test_schedule_says_why_it_does_not_run(page, client):
    session = client.create_session(agent="noop")
    schedule = client.create_schedule(
        "doomed", "* * * * * *", session_id=session["id"], run={"input": "x"}, paused=True
    )
    client.close_session(session)
    client.update_schedule(schedule, paused=False)
    page.goto(f"#/schedules/{schedule['id']}")
    expect(page.get_by_role("alert")).to_contain_text("The last firing was refused")
    client.delete_schedule(schedule)


def test_bus_page_says_that_a_request_is_unknown(page):
    page.goto("#/bus")
    page.get_by_label("Request").fill("req_unknown")
    page.keyboard.press("Enter")
    expect(page.get_by_text("No such request")).to_be_visible()


def test_drain_ends_as_chosen_and_the_stopped_attempt_keeps_its_recording(page, client, fleet):
    run = client.submit(client.create_session(agent="shell"), "echo step$((1 + 1)); sleep 900")
    page.goto(f"#/runs/{run['id']}")
    expect(page.locator(".activity")).to_contain_text("step2")
    page.goto("#/fleet")
    button(page.get_by_role("row", name="worker-1"), "Drain").click()
    page.get_by_label("Deadline in minutes").fill("0")
    button(page.get_by_role("dialog"), "Drain").click()
    eventually(lambda: client.run(run)["status"] == "queued", within=WAIT_SECONDS)
    client.cancel(run)
    fleet.wait_exit("worker-1", within=WAIT_SECONDS)
    fleet.restart("worker-1")
    page.goto(f"#/runs/{run['id']}?tab=playback")
    expect(page.locator(".player")).to_contain_text("step2")


def open_preview(page, label):
    """Open a batch action, and return the cells with its verdicts."""
    button(page, label).click()
    return page.locator("dialog td:last-child")


@pytest.mark.parametrize("status", ["", "&status=cancelled"])
def test_selection_leaves_out_the_runs_that_have_changed_behind_the_frozen_list(page, client, status):
    label = uuid4().hex
    session = client.create_session(agent="noop", labels={"frozen": label})
    succeeds, stays = (client.submit(session, "work", delay=3600) for _ in range(2))
    client.cancel_many([succeeds, stays])
    page.goto(f"#/runs?label=frozen%3D{label}{status}")
    expect(page.locator("td .clip")).to_have_count(2)
    page.get_by_label("Select all").check()
    client.requeue(succeeds)
    attempt = client.wait(succeeds)["attempt"]
    verdicts = open_preview(page, "Requeue")
    expect(verdicts).to_have_text(["Will be requeued", "Skipped: changed since it was listed"])
    button(page, "Requeue 1 run").click()
    expect(verdicts).to_have_text(["Requeued", "Skipped: changed since it was listed"])
    assert (client.wait(stays)["status"], client.run(succeeds)["attempt"]) == ("completed", attempt)


def test_previews_give_the_servers_verdict(page, client):
    sessions = [client.create_session(agent="noop", labels={"verdict": "yes"}) for _ in range(2)]
    runs = [client.submit(session, "work", delay=3600) for session in sessions]
    page.goto("#/runs?label=verdict%3Dyes")
    expect(page.locator("td .clip")).to_have_count(2)
    page.get_by_label("Select all").check()
    client.cancel(runs[0])
    expect(open_preview(page, "Cancel")).to_have_text(["Will be cancelled", "Skipped: already finished"])

    client.cancel(runs[1])
    client.close_session(sessions[1])
    page.goto("#/runs?label=verdict%3Dyes&status=cancelled")
    expect(page.get_by_label("Status")).to_have_value("cancelled")
    verdicts = open_preview(page, "Requeue all matching")
    expect(verdicts.filter(has_text="Skipped: session is closed")).to_have_count(1)
    expect(button(page, "Requeue 1 run")).to_be_enabled()


def test_each_status_offers_only_the_actions_that_the_api_accepts(page):
    page.goto("#/runs")
    expect(page.get_by_label("Status")).to_be_visible()
    statuses = page.get_by_label("Status").locator("option").evaluate_all("all => all.map((each) => each.value)")
    offered = []
    for status in reversed(statuses):  # The page starts with the first, so each step changes the field.
        page.goto(f"#/runs?status={status}" if status else "#/runs?workspace=default")
        expect(page.get_by_label("Status")).to_have_value(status)
        for label in page.get_by_role("button", name="all matching").all_inner_texts():
            offered.append(status)
            button(page, label).click()
            expect(page.locator("dialog .card, dialog [role=alert]")).to_have_count(1)
            assert page.locator("dialog [role=alert]").count() == 0, (status, label)
            button(page, "Close").click()
    assert set(statuses) - set(offered) == {"completed"}


def test_secret_fields_offer_the_stored_names_and_refuse_a_token(page, client):
    client.set_secret("OFFERED", "dummy-value")
    page.goto("#/settings")
    button(page, "Add repository").click()
    page.locator("[name=name]").fill("pasted")
    page.locator("[name=url]").fill("https://git.example.test/pasted.git")
    fields = page.locator("dialog [name$=secret]")
    expect(page.locator("dialog datalist option[value=OFFERED]")).to_have_count(fields.count())
    fields.first.fill("OFFERRED")
    expect(page.get_by_role("dialog")).to_contain_text("No stored secret has this name")
    fields.first.fill("ghp_" + "dummy1" * 6)
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("looks like a credential")

    page.goto("#/home")
    page.get_by_text("More options").click()
    page.get_by_label("Secrets").fill("A KEY=")
    expect(page.locator("datalist option[value='A KEY=OFFERED']")).to_have_count(1)
    client.delete_secret("OFFERED")


@pytest.mark.parametrize("field", ["Address", "Directory on the worker"])
def test_home_proposes_the_typed_address_again(page, tmp_path, field):
    page.goto("#/home")
    page.get_by_label("Prompt").fill("first")
    page.locator("[name=agent]").select_option("noop")
    page.locator("select[name=repository]").select_option(label="URL or directory…")
    page.get_by_text("More options").click()
    page.get_by_label(field).fill(str(tmp_path))
    button(page, "Start").click()
    page.wait_for_url("**/sessions/*")
    page.goto("#/home")
    expect(page.get_by_label("Address")).to_have_value(str(tmp_path))
