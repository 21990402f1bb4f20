"""Start, repeat, publish, stop and close a change, with real git and a mock forge."""

import json

import pytest

from oah.core.policy.changes.pacing import find_window
from oah.errors import InvalidRequest, NotFound
from tests.support import eventually
from tests.support.agents.scripted_agent import failure, hold
from tests.support.harnesses.attempts import AGENT
from tests.support.harnesses.change_world import NAME, SCRIPT, results

pytestmark = pytest.mark.expensive


@pytest.mark.journey
def test_commands_take_a_change_from_its_preview_to_closed_pull_requests(world):
    a, b, done, bad = world.add("a"), world.add("b"), world.add("done", "new"), world.add("bad", check="false")
    world.site.start_worker()
    start = ("change", "start", NAME, SCRIPT, "--agent", "shell", "--repo", "*")
    declined = world.oah(*start, answer="n\n", code=1)
    assert ("a     to start" in declined.stderr, world.client.changes()) == (True, [])

    started = world.oah(*start, "--wait", answer="y\n", code=1)
    assert "4 repositories: 1 failed, 2 ready, 1 no change; 3 files +3 -3" in started.stdout
    assert "bad: check_failed: the check `false` failed" in started.stdout
    assert (a.head(NAME), world.forge.requests) == (None, [])
    assert world.oah("change", "diff", NAME, "--stat").stdout.split() == [
        "#",
        "a,",
        "b,",
        "bad",
        "modified",
        "+1",
        "-1",
        "version",
    ]

    planned = json.loads(world.oah("change", "publish", NAME, "--dry-run", "--json").stdout)
    assert results(planned) == {"a": "publishing", "b": "publishing", "bad": "skipped", "done": "unchanged"}
    assert world.states()["a"] == "ready"
    assert "#1  not watched" in world.oah("change", "publish", NAME, "--wait", code=1).stdout
    assert (a.states, done.states, bad.states) == ([(NAME, "open")], [], [])
    assert (a.pulls[0].title, a.read(NAME, "version")) == (NAME, "new\n")
    assert set(results(world.client.publish_change(NAME)).values()) == {"unchanged", "skipped"}

    b.end("merged")
    kept = world.oah("change", "close", NAME, answer="n\n", code=1)
    assert ("gives up unpublished work in bad" in kept.stderr, a.states) == (True, [(NAME, "open")])
    world.oah("change", "close", NAME, answer="y\n")
    assert (a.states, b.states) == ([(NAME, "closed")], [(NAME, "merged")])
    assert world.states() == {"a": "closed", "b": "merged", "bad": "closed", "done": "closed"}
    assert "4 unchanged" in world.oah("change", "close", NAME).stderr

    assert world.start("echo other > other", "[ab]", pr=True) == {"a": "started", "b": "skipped"}
    assert (world.settle()["a"], a.states[-1], a.read("bump-2", "version")) == ("open", ("bump-2", "open"), "old\n")


@pytest.mark.release
def test_close_gives_up_no_work_that_appears_during_the_question(world, monkeypatch):
    def add_work(*_, **__):
        world.start("echo more > more", "done")
        return world.settle()

    world.add("a")
    world.add("done", "new")
    world.start()
    world.settle()
    monkeypatch.setattr("click.confirm", add_work)
    closed = world.oah("change", "close", NAME, "--json", code=1)
    assert results(json.loads(closed.stdout)) == {"a": "closed", "done": "refused"}
    assert world.states() == {"a": "closed", "done": "ready"}


@pytest.mark.release
def test_repetition_starts_only_what_is_missing_and_a_new_prompt_skips_ended_work(world):
    hosted = {name: world.add(name) for name in ("kept", "merged", "rejected")}
    assert world.start(repositories="kept", run={"timeout_seconds": 77}) == {"kept": "started"}
    assert world.start() == {"kept": "unchanged", "merged": "started", "rejected": "started"}
    world.settle()
    assert set(world.start(pr=True).values()) == {"publishing"}
    assert set(world.settle().values()) == {"open"}
    assert set(world.start(pr=True).values()) == {"unchanged"}
    assert world.site.agent.texts == [SCRIPT] * 3

    hosted["merged"].end("merged")
    hosted["rejected"].end("closed")
    amended = world.client.start_change(NAME, "echo more > more")
    assert [(each["result"], each["detail"]) for each in amended["items"]] == [
        ("amended", None),
        ("skipped", f"merged {hosted['merged'].pulls[0].url}"),
        ("skipped", f"rejected {hosted['rejected'].pulls[0].url}"),
    ]
    assert world.settle() == {"kept": "ready", "merged": "merged", "rejected": "rejected"}
    run = world.client.run(amended["items"][0]["run_id"])
    assert (run["class"], run["timeout_seconds"], "more" in hosted["kept"].files(NAME)) == ("background", 77, False)
    world.client.publish_change(NAME)
    world.settle()
    assert ("more" in hosted["kept"].files(NAME), [len(each.pulls) for each in hosted.values()]) == (True, [1, 1, 1])

    assert world.start(repositories="rejected", pr=True, again=True) == {"rejected": "started"}
    assert (world.settle()["rejected"], hosted["rejected"].states[-1]) == ("open", ("bump-2", "open"))


@pytest.mark.release
def test_change_that_has_become_empty_closes_its_pull_request_and_can_open_another(world):
    shop = world.add("shop")
    world.start(pr=True)
    world.settle()
    world.start("echo old > version")
    assert (world.settle(), shop.states) == ({"shop": "ready"}, [(NAME, "open")])
    assert "publishing closes the pull request" in world.oah("change", "diff", NAME).stderr
    world.client.publish_change(NAME)
    assert (world.settle(), shop.states) == ({"shop": "no_change"}, [(NAME, "closed")])
    assert world.start("echo newer > version", pr=True) == {"shop": "amended"}
    assert (world.settle(), shop.states[1:], "proposed again" in shop.pulls[1].body) == (
        {"shop": "open"},
        [(NAME, "open")],
        False,
    )
    shop.end("closed")
    world.client.refresh_change(NAME)
    assert world.states() == {"shop": "rejected"}


@pytest.mark.release
@pytest.mark.parametrize("state", ["merged", "closed"])
@pytest.mark.parametrize("during_turn", [False, True])
def test_worker_adds_nothing_to_a_pull_request_that_ends_after_the_amendment(world, state, during_turn):
    shop = world.add("shop")
    world.start(pr=True)
    world.settle()
    session, head = world.rows()["shop"]["session_id"], shop.head(NAME)
    world.client.pause_session(session)
    world.start("echo more > more", pr=True)
    if during_turn:
        world.site.agent.will(["echo more > more", lambda _: shop.end(state)])
    else:
        shop.end(state)
    world.client.resume_session(session)
    assert world.settle() == {"shop": "merged" if state == "merged" else "rejected"}
    assert (shop.states, shop.head(NAME), len(world.site.agent.turns)) == ([(NAME, state)], head, 1 + during_turn)


@pytest.mark.release
def test_branch_of_somebody_else_is_refused_at_the_start_and_at_the_push(world):
    early, late = world.add("early"), world.add("late")
    create_branch = f"git commit -q --allow-empty -m Theirs; git push -q origin HEAD:refs/heads/{NAME}; exit"
    early.on("main", create_branch)
    world.start()
    assert (world.settle(), len(world.site.agent.turns)) == ({"early": "failed", "late": "ready"}, 1)
    late.on("main", create_branch)
    heads = (early.head(NAME), late.head(NAME))
    world.client.publish_change(NAME)
    world.settle()
    assert [each["note"].partition(":")[0] for each in world.rows().values()] == ["branch_refused"] * 2
    assert set(world.start(pr=True, session={"repository": {"branch": "mine"}}).values()) == {"started"}
    assert set(world.settle().values()) == {"open"}
    assert (early.head(NAME), late.head(NAME), late.states) == (*heads, [("mine", "open")])


def test_actions_leave_forks_and_sessions_with_the_label_alone(world):
    world.add("shop")
    world.start()
    world.settle()
    own = world.rows()["shop"]["session_id"]
    others = [
        world.client.fork_session(own)["id"],
        world.client.create_session("shell", repository="shop", labels={"change": NAME})["id"],
    ]
    for session in others:
        world.client.pause_session(session)
        world.client.submit(session, "true")
    assert len(world.client.sessions(label={"change": NAME})) == 3
    assert results(world.client.close_change(NAME)) == {"shop": "refused"}
    assert world.client.session(own)["state"] == "open"
    world.client.stop_change(NAME)
    assert results(world.client.close_change(NAME, discard=True)) == {"shop": "closed"}
    assert [(each["state"], each["queued_count"]) for each in map(world.client.session, others)] == [("open", 1)] * 2


@pytest.mark.release
def test_requeue_after_a_stop_repeats_every_cancelled_prompt_in_order(world):
    shop = world.add("shop")
    agent = {"session": {"agent": AGENT}}
    world.start("echo 1 >> log", **agent)
    world.start("echo 2 >> log", pr=True, **agent)
    assert results(world.client.stop_change(NAME, dry_run=True)) == {"shop": "stopped"}
    assert world.states() == {"shop": "queued"}
    world.client.stop_change(NAME)
    assert (world.states(), world.start("echo 2 >> log", **agent)) == ({"shop": "stopped"}, {"shop": "unchanged"})
    assert results(world.client.requeue_change(NAME)) == {"shop": "requeued"}
    assert (world.settle(), shop.read(NAME, "log")) == ({"shop": "open"}, "1\n2\n")
    assert results(world.client.requeue_change(NAME)) == {"shop": "unchanged"}


def test_script_is_refused_until_the_one_before_it_has_ended(world):
    world.add("shop")
    world.start("echo 1 > first")
    assert world.start("echo 2 > second", pr=True) == {"shop": "refused"}
    assert (world.settle(), world.start("echo 2 > second", pr=True)) == ({"shop": "ready"}, {"shop": "amended"})


@pytest.mark.release
def test_requeue_after_the_push_opens_the_pull_request_without_repeating_the_script(world):
    shop = world.add("shop")
    world.forge.forbidden = "/pulls"
    world.start("echo 1 >> log", pr=True)
    assert (world.settle(), shop.read(NAME, "log")) == ({"shop": "failed"}, "1\n")
    world.forge.forbidden = None
    world.client.requeue_change(NAME)
    assert (world.settle(), shop.read(NAME, "log"), len(shop.pulls)) == ({"shop": "open"}, "1\n", 1)


def test_closing_finds_a_pull_request_whose_run_never_recorded_it(world):
    shops = {name: world.add(name) for name in ("own", "theirs")}
    world.forge.forbidden = "/pulls"
    world.start(pr=True)
    world.settle()
    world.forge.forbidden = None
    shops["own"].mock.open(body=f"OAH session `{world.rows()['own']['session_id']}`", by="oah", branch=NAME)
    shops["theirs"].mock.open(branch=NAME)
    world.client.close_change(NAME, discard=True)
    assert [each.states for each in shops.values()] == [[(NAME, "closed")], [(NAME, "open")]]


def test_closing_waits_for_a_run_and_names_it_as_unfinished_work(world):
    shop = world.add("shop")
    world.site.agent.will(hold)
    world.start(pr=True)
    world.site.start_worker()
    world.site.agent.await_hold()
    assert world.client.close_change(NAME)["items"][0]["detail"].startswith("unfinished work")
    assert results(world.client.close_change(NAME, discard=True)) == {"shop": "closed"}
    assert (world.states(), shop.states) == ({"shop": "closed"}, [])


@pytest.mark.release
def test_new_session_continues_the_pull_request_of_a_closed_one_or_of_another_agent(world):
    shop = world.add("shop")
    world.start(pr=True)
    world.settle()
    world.client.close_session(world.rows()["shop"]["session_id"])
    assert (world.states(), world.start("echo 2 > two")) == ({"shop": "open"}, {"shop": "started"})
    assert world.settle() == {"shop": "ready"}
    assert world.start("echo 3 > three", session={"agent": AGENT}) == {"shop": "refused"}
    world.client.publish_change(NAME)
    world.settle()
    assert world.start("echo 3 > three", session={"agent": AGENT}, pr=True) == {"shop": "started"}
    assert (world.settle(), shop.states) == ({"shop": "open"}, [(NAME, "open")])
    assert shop.files(NAME) == {"version", "two", "three"}


@pytest.mark.release
def test_run_gives_up_its_slot_between_the_push_and_a_pull_request_that_must_wait(world):
    shop, window = world.add("shop"), find_window("github", "creation")
    for _ in range(window.requests):
        world.store.changes.reserve_request(world.forge.origin, "creation", window, patience=0)
    world.start(pr=True, run={"max_retries": 0})
    world.site.start_worker()
    eventually(lambda: "publish_paced" in (world.rows()["shop"]["note"] or ""))
    assert (world.states(), shop.head(NAME) is not None, shop.states) == ({"shop": "queued"}, True, [])


@pytest.mark.parametrize(
    ("run", "is_retried"),
    [
        ({}, True),
        ({"recovery": {"strategy": "fail"}}, False),
        ({"recovery": {"strategy": "fail"}, "max_retries": 1}, True),
    ],
)
def test_change_adds_no_retries_under_fail(world, run, is_retried):
    world.add("shop")
    world.site.agent.will(failure("provider_unavailable"))
    world.start(run=run)
    world.site.start_worker()
    [started] = eventually(lambda: [each for each in world.client.runs() if each["failed_attempts"]])
    assert (started["status"] != "failed") == is_retried


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"repositories": ["shop", "typo*"]}, "no repository matches 'typo*'"),
        ({"repositories": None}, "has no repositories yet"),
        ({"name": "Not valid"}, "is not a valid change name"),
        ({"name": "a.lock"}, "expected the name of a branch"),
        ({"prompt": " "}, "is empty"),
        ({"session": {"agent": "missing"}}, "unknown agent"),
        ({"session": {"agent": "shell", "cwd": "/tmp"}}, "cwd cannot be set here"),
        ({"session": {"agent": "shell", "repository": {"url": "https://a.test/b"}}}, "url cannot be set here"),
    ],
)
def test_bad_request_stores_nothing(world, arguments, message):
    world.add("shop")
    fields = {"name": NAME, "prompt": "true", "repositories": "shop", "session": {"agent": "shell"}} | arguments
    with pytest.raises(InvalidRequest) as raised:
        world.client.start_change(**fields)
    assert (message in raised.value.message, world.client.changes(), world.client.sessions()) == (True, [], [])
    with pytest.raises(NotFound):
        world.client.stop_change(NAME)


def test_refusal_of_one_repository_stays_in_the_table_until_a_repetition_starts_it(world):
    world.add("a"), world.add("b")
    world.client.update_workspace("default", max_queued_runs=1)
    assert world.start() == {"a": "started", "b": "refused"}
    assert (world.settle(), world.rows()["b"]["note"].startswith("not started")) == (
        {"a": "ready", "b": "failed"},
        True,
    )
    assert world.start() == {"a": "unchanged", "b": "started"}
    assert (world.settle()["b"], world.rows()["b"]["note"]) == ("ready", None)
