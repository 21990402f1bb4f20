"""Only whole and approved work is published, and a person's decisions last."""

import pytest

from oah.core.model.changes.change import PendingFiring, StartRequest
from oah.errors import Conflict, InvalidRequest
from tests.support.harnesses.attempts import AGENT
from tests.support.harnesses.change_world import NAME, results

pytestmark = pytest.mark.expensive

AGENTS = {"session": {"agent": AGENT}}


def row(world):
    world.settle()
    return world.rows()["shop"]


@pytest.mark.release
def test_review_and_queued_firing_wait_for_a_preview_and_the_review_follows_it(world):
    shop = world.add("shop", watch={})
    world.oah(
        "schedule",
        "create",
        "s",
        "@weekly",
        "echo > fired",
        *("--change", NAME, "--repo", "*", "--pr"),
        *("--agent", AGENT, "--overlap", "queue"),
    )
    world.start(pr=True, **AGENTS)
    session = row(world)["session_id"]
    world.poll()
    world.client.pause_session(session)
    world.start("echo > preview", **AGENTS)
    world.oah("schedule", "trigger", "s")
    world.client.resume_session(session)
    world.settle()
    shop.mock.comment(shop.pulls[0], "/oah rename it")
    world.poll()
    assert (row(world)["state"], shop.files(NAME)) == ("ready", {"version"})
    assert "the schedule waits" in row(world)["note"] and "repairs wait" in row(world)["note"]
    assert world.client.runs()[0]["error"]["code"] == "publish_unapproved"
    assert "has a preview" in shop.pulls[0].comments[-1].text
    world.client.publish_change(NAME)
    world.settle()
    world.poll()
    assert (row(world)["state"], shop.files(NAME)) == ("open", {"version", "preview", "fix"})


@pytest.mark.release
def test_failed_script_is_readable_but_leaves_nothing_to_the_next_one(world):
    shop = world.add("shop", setup="mkdir -p cache; echo > cache/kept; echo > local")
    world.start("printf 'cache\\n*.tmp\\n' > .gitignore", pr=True)
    world.settle()
    world.start("echo 1 >> log; echo > forced.tmp; git add -f forced.tmp")
    world.settle()
    world.start("""
        echo half >> log; rm version .gitignore; git switch -qc other; git commit -qam Half
        mkdir empty; git init -q nested; echo > marker.tmp; touch .git/index.lock; echo No such tool; exit 2
    """)
    assert row(world)["note"] == "exit_nonzero: exit status 2: No such tool"
    assert "+half" in world.oah("change", "diff", NAME).stdout
    assert "publish_unapproved" in world.oah("session", "publish", row(world)["session_id"], code=1).stderr
    shop.on(NAME, "echo > persons")
    world.site.worker.close()
    world.site.start_worker()
    world.start("#!/bin/sh\nmkdir empty nested marker.tmp; cat cache/kept local persons; echo 2 >> log", pr=True)
    assert (row(world)["state"], shop.read(NAME, "log")) == ("open", "1\n2\n"), row(world)["note"]
    assert "were discarded" in row(world)["note"] and "use --agent exec" in row(world)["note"]
    assert shop.files(NAME) == {".gitignore", "forced.tmp", "log", "persons", "version"}
    assert all(each.closes for each in world.site.agent.programs)


@pytest.mark.release
def test_script_is_applied_once_after_a_failed_check(world, tmp_path):
    shop = world.add("shop", check=f"test -e {tmp_path}/passes")
    world.start("echo 1 >> log", pr=True)
    assert row(world)["state"] == "failed"
    (tmp_path / "passes").touch()
    world.client.requeue_change(NAME)
    assert (row(world)["state"], shop.read(NAME, "log")) == ("open", "1\n")


@pytest.mark.release
def test_longer_timeout_does_not_repeat_a_script_that_has_ended(world):
    shop = world.add("shop")
    world.forge.forbidden = "/pulls"
    world.start("echo 1 >> log", pr=True, run={"timeout_seconds": 600})
    assert row(world)["state"] == "failed"
    world.execute("UPDATE runs SET status = 'timed_out', error_code = 'run_timeout'")
    world.forge.forbidden = None
    world.start("echo 1 >> log", pr=True, run={"timeout_seconds": 900})
    assert (row(world)["state"], shop.read(NAME, "log")) == ("open", "1\n")


@pytest.mark.release
def test_requeued_script_does_not_bring_back_a_commit_that_a_person_removed(world, tmp_path):
    shop = world.add("shop", check=f"test ! -e log || test -e removed || test -e {tmp_path}/passes")
    world.start(pr=True)
    world.settle()
    shop.on(NAME, "echo > removed")
    force_push = f"git -C {shop.clone} push -qf origin HEAD~:refs/heads/{NAME}"
    world.start(f"echo 1 >> log; test -e {tmp_path}/passes || {force_push}", pr=True)
    assert row(world)["note"].startswith("check_failed")
    (tmp_path / "passes").touch()
    world.client.requeue_change(NAME)
    assert (row(world)["state"], shop.files(NAME)) == ("open", {"version", "log"})


def test_requeue_refuses_to_continue_a_script_that_would_repeat(world, tmp_path):
    world.add("shop")
    world.start(f"echo 1 >> {tmp_path}/log; false")
    failed = row(world)["run_id"]
    with pytest.raises(Conflict, match="would run again") as refused:
        world.client.requeue(failed, start="continue")
    assert (refused.value.code, world.client.run(failed)["error"]["code"]) == ("cannot_continue", "exit_nonzero")
    assert (tmp_path / "log").read_text() == "1\n"


@pytest.mark.release
def test_worker_refuses_to_continue_a_script_if_only_an_earlier_one_was_pushed(world, tmp_path):
    shop = world.add("shop")
    world.start("echo 1 >> log", pr=True)
    world.settle()
    hook = shop.path / "hooks/pre-receive"
    hook.write_text("#!/bin/sh\nexit 1")
    hook.chmod(0o755)
    world.start(f"echo 2 | tee -a log >> {tmp_path}/log", pr=True, run={"max_retries": 0})
    failed = row(world)["run_id"]
    hook.unlink()
    world.client.requeue(failed, start="continue")
    world.settle()
    assert (world.client.run(failed)["error"]["code"], (tmp_path / "log").read_text()) == ("cannot_continue", "2\n")
    world.client.publish(world.client.run(failed)["session_id"])
    world.settle()
    assert shop.read(NAME, "log") == "1\n2\n", "the refusal keeps the script's edits"


@pytest.mark.parametrize("start", ["repeat", "continue"])
def test_requeue_does_not_repeat_a_script_that_has_pushed(world, start):
    shop = world.add("shop")
    world.forge.forbidden = "/pulls"
    world.start("echo 1 >> log", pr=True)
    failed = row(world)["run_id"]
    world.forge.forbidden = None
    world.client.requeue(failed, start=start)
    assert (row(world)["state"], shop.read(NAME, "log")) == ("open", "1\n")


def test_work_whose_runs_an_earlier_release_has_deleted_is_unknown_until_it_has_a_diff(world):
    world.add("shop")
    world.start("echo > half; false")
    world.settle()
    world.execute("UPDATE sessions SET checkout = json_remove(checkout, '$.approval')")
    assert results(world.client.requeue_change(NAME)) == {"shop": "refused"}
    world.execute("DELETE FROM runs")
    assert (row(world)["state"], row(world)["needs_user"]) == ("unknown", True)
    assert results(world.client.publish_change(NAME)) == {"shop": "skipped"}
    assert results(world.client.close_change(NAME)) == world.start("true", pr=True) == {"shop": "refused"}
    world.start("true")
    assert (row(world)["state"], "half" in world.oah("change", "diff", NAME).stdout) == ("ready", True)


@pytest.mark.release
def test_persons_title_lasts_until_a_new_one_is_given_for_that_repository(world):
    def publish(title, **options):
        world.client.publish_change(NAME, title=title, **options)
        world.settle()
        return shop.pulls[0].title

    shop = world.add("shop")
    world.start()
    world.settle()
    assert (publish("First"), publish("Second")) == ("First", "Second")
    shop.mock.update(shop.pulls[0], title="Mine", conflicts=True)
    assert (publish("Third"), publish("Third", repositories="shop")) == ("Mine", "Third")
    assert (row(world)["needs_user"], "conflicted" in row(world)["note"]) == (True, True)


@pytest.mark.release
def test_next_wave_of_a_script_gets_the_title_and_description_of_the_first(world):
    world.add("first")
    shop = world.add("shop")
    world.start()
    world.settle()
    world.client.publish_change(NAME, repositories="first", title="Update", body="The reason")
    world.settle()
    world.client.publish_change(NAME, title="Only a plan", dry_run=True)
    reports = world.client.publish_change(NAME)
    assert results(reports) == {"first": "unchanged", "shop": "publishing"}
    assert reports["items"][1]["detail"] == "with the earlier title and body"
    world.settle()
    assert (shop.pulls[0].title, "The reason" in shop.pulls[0].body) == ("Update", True)


def test_stop_leaves_the_firing_of_another_workspace(world):
    from oah.adapters.sql.changes import put_firing

    world.add("shop")
    world.start()
    own = world.client.change(NAME)["workspace_id"]
    for workspace in (own, "other"):
        request = StartRequest(workspace_id=workspace, name=NAME, session={}, run={}, by="", round="1", overlap="skip")
        with world.store.changes._transaction() as transaction:
            put_firing(transaction, PendingFiring(workspace, request, ("shop",)))
    world.client.stop_change(NAME)
    assert [each.request.workspace_id for each in world.store.changes.list_firings()] == ["other"]


def test_deep_metadata_is_refused_and_a_list_may_have_one_name_in_each_line(world):
    world.add("a"), world.add("b")
    nested = {}
    for _ in range(300):
        nested = {"a": nested}
    with pytest.raises(InvalidRequest, match="nested too deeply"):
        world.start(run={"metadata": nested})
    world.oah("change", "start", NAME, "true", "--agent", "shell", "--yes", "--repo", "\ufeffa\r\n\r\nb\r\n")
    assert list(world.rows()) == ["a", "b"]
