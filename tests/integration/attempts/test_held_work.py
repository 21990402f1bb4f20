"""A hold is visible and easy to end, and stopped work goes out only with a person's next change."""

import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.core.policy.repositories.withheld_work import NOTICES, Leftover
from oah.errors import InvalidRequest
from tests.support.agents.scripted_agent import failure, hold
from tests.support.harnesses.published_session import submit_as_watch
from tests.support.mocks.git_server import BRANCH

pytestmark = pytest.mark.expensive

PUBLISH = {"pull_request": True, "title": "Work", "body": "Text"}
IN_CHAT = {**PUBLISH, "await_corrections": True}
REQUESTS = {
    "watch": lambda site: submit_as_watch(
        site, site.session, record={"explicit": True}, publish=PUBLISH, max_retries=0
    ),
    "chat": lambda site: site.submit(publish=IN_CHAT),
}


@pytest.fixture
def site(open_site):
    """A session that a watch has created, with one published file."""
    site = open_site()
    site.open_session(repository=site.repository(check="true"), labels={"oah.repository": "shop"})
    site.agent.will("echo a > a")
    assert site.run(publish=PUBLISH)["publication"]["files"] == ["a"]
    return site


def turn(site, script, **fields):
    site.agent.will(script)
    return site.run(**fields)


def repair(site):
    site.agent.default = "echo $$ >> repaired"
    return site.result(submit_as_watch(site, site.session, record={"explicit": False}, publish=PUBLISH))["code"]


def call(site, *words):
    env = site.command_env | {"XDG_STATE_HOME": str(site.root / "state")}
    return CliRunner().invoke(oah, ["session", words[0], site.session, *words[1:]], env=env)


def list_notices(site):
    return [each for each in Leftover if NOTICES[each] in site.agent.turns[-1].text]


def list_withheld(site, run):
    return [each["data"]["input"] for each in site.client.steps(run) if each["name"] == "withhold"]


@pytest.mark.journey
def test_run_that_starts_a_hold_names_its_files_and_one_command_drops_them(site):
    held = turn(site, "echo held > report.xml")
    [warning] = held["warnings"]
    assert "changes: `report.xml`;" in warning and f"oah session discard {site.session} --unpublished" in warning
    assert "not pushed yet: report.xml" in call(site, "diff").stderr
    assert (turn(site, ":")["warnings"], repair(site)) == ([], "publish_unapproved")

    counts = (len(site.agent.turns), len(site.commands.turns))
    discarded = call(site, "discard", "--unpublished")
    assert (discarded.exit_code, "git apply -R" in discarded.stderr) == (0, True), discarded.output
    assert (len(site.agent.turns), len(site.commands.turns)) == counts
    assert b"-held" in site.client.diff(site.client.runs(session=site.session)[0]["id"])
    assert (repair(site), site.server.changes(), list_notices(site)) == (None, {"a", "repaired"}, [Leftover.DISCARDED])

    site.session = site.client.fork_session(site.session, run_id=held["id"])["id"]
    assert turn(site, "grep held report.xml")["code"] is None


@pytest.mark.parametrize(
    "script",
    [
        pytest.param("echo held >> a; git commit -qam held; rm app; echo held > b; git add b", id="commit"),
        pytest.param("git checkout -q --detach; echo held > a; git commit -qam held", id="detached"),
        pytest.param("echo held > .gitignore; echo held > held", id="new-ignore-rule"),
        pytest.param("echo held > theirs; git add .; git commit -qm held; git merge origin/main || :", id="conflict"),
    ],
)
def test_discard_returns_any_state_to_the_servers_commit_also_on_another_disk(site, script):
    site.server.on("main", "echo x > theirs")
    turn(site, script)
    site.client.upload_file(site.session, "upload", "held")
    site.server.on(BRANCH, "echo person > a")
    result = site.result(site.client.discard_unpublished(site.session)["id"])
    assert (result["code"], result["warnings"], result["publication"]) == (None, [], None)
    site.worker.stop()
    site.start_worker()
    assert (repair(site), site.server.changes(), site.server.has_text("held")) == (None, {"a", "repaired"}, False)


@pytest.mark.parametrize("was_merged", [False, True])
def test_discard_without_an_open_proposal_returns_to_the_base_and_no_run_warns(open_site, was_merged):
    site = open_site()
    site.open_session(repository=site.repository())
    if was_merged:
        turn(site, "echo a > a", publish=PUBLISH)
        site.server.merge("squash", delete=True)
    preview = turn(site, "echo b > b; git add b; git commit -qm B")
    assert (preview["warnings"], preview["session_diff"]["unpushed_files"]) == ([], ["b"])
    assert site.result(site.client.discard_unpublished(site.session)["id"])["session_diff"]["files"] == 0


def test_requests_that_cannot_discard_or_wait_are_refused(open_site):
    site = open_site()
    with pytest.raises(InvalidRequest, match="repository"):
        site.client.discard_unpublished(site.client.create_session("shell"))
    session = site.client.create_session("shell", repository=site.repository())
    for publish in ({"require_discard": True}, {"await_corrections": True, "skip_agent": True}):
        with pytest.raises(InvalidRequest, match="skip_agent"):
            site.client.submit(session, "x", publish=publish)


def stop_in_turn(site, submit):
    site.agent.will(["echo half > half", hold])
    run = submit(site)
    site.agent.await_hold()
    site.client.cancel(run)
    return run


def stop_in_check(site, submit):
    site.agent.will("echo half > half")
    site.commands.will(hold)
    run = submit(site)
    site.commands.await_hold()
    site.client.cancel(run)
    return run


def fail_in_turn(site, submit):
    site.agent.will(["echo half > half", failure("agent_failed")])
    return submit(site)


@pytest.mark.parametrize("stop", [stop_in_turn, stop_in_check, fail_in_turn])
@pytest.mark.parametrize("source", REQUESTS)
def test_stopped_work_goes_out_only_with_a_requests_change(site, source, stop):
    submit = REQUESTS[source]
    assert site.result(stop(site, submit))["status"] != "completed"
    assert repair(site) == "publish_unapproved"

    site.agent.will(":")
    question = submit(site)
    assert (site.result(question)["publication"], list_withheld(site, question)) == (None, ["stopped"])
    assert list_notices(site) == [Leftover.STOPPED]
    turn(site, ":")
    assert (repair(site), site.server.has_text("half")) == ("publish_unapproved", False)

    site.agent.will("echo rest > rest")
    assert site.result(submit(site))["publication"]["files"] == ["half", "rest"]
    assert (repair(site), list_notices(site)) == (None, [])


@pytest.mark.parametrize("source", REQUESTS)
def test_stop_without_a_change_holds_nothing(site, source):
    site.agent.will(hold)
    run = REQUESTS[source](site)
    site.agent.await_hold()
    site.client.cancel(run)
    site.result(run)
    assert repair(site) is None


def test_watchs_command_does_not_push_the_owners_change_of_stopped_work(site):
    site.result(fail_in_turn(site, REQUESTS["watch"]))
    turn(site, "echo held > mine")
    assert site.result(REQUESTS["watch"](site))["code"] == "publish_unapproved"


def submit_during(site, script):
    """Return a run that has written the file `wrong`, and one that arrives while the first is held in `script`."""
    site.agent.will(["echo wrong > wrong", hold] if script is site.agent else "echo wrong > wrong")
    site.commands.will(*[hold] * (script is site.commands))
    first = site.submit(publish=IN_CHAT)
    held = script.await_hold()
    return first, site.submit(publish=IN_CHAT), held


@pytest.mark.parametrize("phase", [pytest.param("agent", marks=pytest.mark.journey), "commands"])
@pytest.mark.parametrize(("script", "files"), [("mv wrong right; echo > right", ["right"]), (":", ["wrong"])])
def test_run_leaves_its_publication_to_a_waiting_one(site, phase, script, files):
    first, second, held = submit_during(site, getattr(site, phase))
    site.agent.will(script)
    held.released = True
    assert (site.result(first)["publication"], list_withheld(site, first)) == (None, ["deferred"])
    assert (site.result(second)["publication"]["files"], list_notices(site)) == (files, [Leftover.DEFERRED])
    assert site.server.changes() == {"a", *files}


def test_work_that_was_left_to_a_cancelled_run_counts_as_stopped(site):
    first, second, held = submit_during(site, site.agent)
    site.client.pause_session(site.session)
    held.released = True
    site.result(first)
    site.client.cancel(second)
    site.client.resume_session(site.session)
    assert (turn(site, ":", publish=IN_CHAT)["publication"], repair(site)) == (None, "publish_unapproved")


@pytest.mark.parametrize("waiting", [{"publish": PUBLISH}, {"publish": IN_CHAT, "delay": 3600}])
def test_run_publishes_before_an_ordinary_or_a_delayed_run(site, waiting):
    site.agent.will(["echo b > b", hold])
    first = site.submit(publish=IN_CHAT)
    held = site.agent.await_hold()
    site.submit(**waiting)
    held.released = True
    assert site.result(first)["publication"]["files"] == ["b"]


def test_diff_shows_the_outgoing_messages_and_its_id_covers_them(site):
    turn(site, "echo b > b; git add b; git commit -qm 'Add b\x1b[2J' -m 'The key is hunter2'")
    shown = call(site, "diff")
    assert ("The key is hunter2" in shown.stderr, "\x1b" in shown.stderr, "hunter2" in shown.stdout) == (
        True,
        False,
        False,
    )
    assert turn(site, "git commit -q --amend -m 'Add b'")["session_diff"]["commit_messages"] == ["Add b"]
    assert "publish_changed" in call(site, "publish", "--title", "Mine", "--body", "Text").stderr
    assert call(site, "diff").exit_code == 0
    assert call(site, "publish", "--title", "Mine", "--body", "Text").exit_code == 0
    assert site.server.subjects() == ["Work", "Add b"]


def test_read_diff_is_still_published_if_a_fold_drops_its_messages(site):
    read = turn(site, "echo key > s; git add s; git commit -qm Key; echo env > s")["session_diff"]
    result = site.result(site.client.publish(site.session, require_diff=read["id"], **PUBLISH)["id"])
    assert (read["commit_messages"], result["code"], site.server.subjects()) == (["Key"], None, ["Work", "Work"])
