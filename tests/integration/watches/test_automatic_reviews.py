"""Review pull requests without a request, through pushes, answers and changes of leader, on each forge."""

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.model.providers.usage import ReviewCounts
from oah.core.model.runs.run import RunClass, RunStatus
from oah.core.model.sessions.session import SessionState
from oah.errors import InvalidRequest
from oah.features.watches.rules.texts import REVIEWS_STOPPED
from oah.features.watches.sql.definitions import WatchRepository
from oah.features.watches.sql.threads import ThreadRepository
from tests.support.harnesses.watch_world import REVIEWER, comments, start_pull_request
from tests.support.mocks.mock_forge import KINDS, line_comments, resolve
from tests.support.mocks.mock_repository import DIFF

every_forge = pytest.mark.parametrize("kind", KINDS)
CLEAN = "All good. <no-findings/>"


@pytest.fixture
def repo(world):
    repo = world.forge.create()
    world.watch_with_reviews(repo, "pushed")
    return repo


def tag(line, remark="Wrong", path="a.py"):
    return f'<line-comment path="{path}" line="{line}" severity="high">{remark}</line-comment>'


def rest(world):
    world.poll(4)


def push(repo, pull):
    """Add a line to the pull request."""
    pull.files = {"a.py": f"{pull.files['a.py']}+line of {pull.head}\n"}
    repo.push(pull)


def start(world):
    rest(world)
    return world.start(world.sessions()[-1])


def review(world, *parts, **result):
    world.finish(start(world), reply="\n".join(parts), files=0, **result)
    world.poll(2)


def status(pull):
    [text] = comments(pull, "status")
    return text


def summaries(pull):
    return [each.text for each in pull.reviews if each.text] + comments(pull, "review")


def count(world):
    totals = world.store.usage.usage_by_repository(DEFAULT_WORKSPACE, since=None, until=None, actor=None)
    return totals["shop"].reviews


@every_forge
def test_five_quick_pushes_give_one_review_of_the_last_commit(world, repo):
    pull = repo.open(branch="topic")
    for _ in range(5):
        world.poll()
        push(repo, pull)
    fence = start(world)
    [session], [run] = world.sessions(), world.runs()
    assert (session.repository.ref, run.run_class, "publish" in run.options) == (pull.head, RunClass.BACKGROUND, False)
    world.poll()
    assert f"reviewing {pull.head[:12]}" in status(pull)
    world.finish(fence, reply=tag(3), files=0)
    world.poll(12)
    assert (len(summaries(pull)), len(line_comments(pull)), len(world.runs()), world.errors()) == (1, 1, 1, [])
    assert world.sessions()[0].state is SessionState.CLOSED and "0.25 USD" in status(pull)
    assert (
        world.store.open(ThreadRepository).list_active_threads(world.store.open(WatchRepository).list_watches(None)[0])
        == []
    )


@every_forge
@pytest.mark.parametrize("fields", [{"by": "robot"}, {"by": "eve"}, {"fork": True}, {"branch": None}])
def test_bots_strangers_forks_and_issues_are_skipped(world, repo, fields):
    item = repo.open(**{"branch": "topic", **fields})
    rest(world)
    assert (world.runs(), item.comments, world.errors()) == ([], [], [])


@every_forge
def test_draft_is_reviewed_once_it_is_ready_and_only_then_if_the_trigger_is_opened(world, repo):
    world.watch_with_reviews(repo, "opened")
    pull = repo.open(branch="topic")
    world.poll()
    repo.update(pull, draft=True)
    rest(world)
    assert world.runs() == []
    repo.update(pull, draft=False)
    review(world, CLEAN)
    push(repo, pull)
    rest(world)
    assert len(world.runs()) == 1


@every_forge
@pytest.mark.parametrize("pulls", [3, pytest.param(200, marks=pytest.mark.expensive)])
@pytest.mark.parametrize(("trigger", "reviews"), [("opened", 0), ("pushed", 1)])
def test_old_pull_requests_start_nothing_until_a_push(world, trigger, reviews, pulls):
    repo = world.forge.create()
    world.watch(repo)
    old = [repo.open(branch=f"topic{number}") for number in range(pulls)]
    world.poll(3, seconds=600)
    world.watch_with_reviews(repo, trigger)
    repo.comment(old[0], "Any news?")
    rest(world)
    assert world.runs() == []
    for pull in old[:2]:
        push(repo, pull)
    world.watch_with_reviews(repo, trigger, labels={"another": "option"})
    rest(world)
    assert (len(world.runs()), world.errors()) == (2 * reviews, [])


@every_forge
def test_push_cancels_the_outdated_review_and_the_next_one_covers_it(world, repo):
    pull = repo.open(branch="topic")
    fence = start(world)
    push(repo, pull)
    world.poll()
    assert world.runs()[0].cancel_requested_at
    world.finish(fence, status=RunStatus.CANCELLED)
    world.leader = world.new_leader()
    review(world, tag(3))
    [summary] = summaries(pull)
    assert pull.head[:12] in summary and "last review covered" not in world.prompt()
    assert (len(line_comments(pull)), count(world), "did not complete" in status(pull)) == (
        1,
        ReviewCounts(1, 1),
        False,
    )


@every_forge
def test_push_leaves_the_only_review_running_and_its_findings_stay_off_the_new_lines(world, repo):
    world.watch_with_reviews(repo, "opened")
    pull = repo.open(branch="topic")
    fence = start(world)
    push(repo, pull)
    world.poll()
    world.finish(fence, reply=tag(3), files=0)
    rest(world)
    assert ("has changed since" in summaries(pull)[0], line_comments(pull), len(world.runs())) == (True, [], 1)


@every_forge
@pytest.mark.parametrize("has_started", [False, True])
def test_merge_ends_the_review_without_a_comment(world, repo, has_started):
    pull = repo.open(branch="topic")
    fence = start(world) if has_started else world.poll()
    repo.update(pull, state="merged")
    world.poll()
    if has_started:
        world.finish(fence, status=RunStatus.CANCELLED)
    rest(world)
    assert (summaries(pull), [each.state for each in world.sessions()]) == ([], [SessionState.CLOSED] * has_started)
    assert (
        world.store.open(ThreadRepository).list_active_threads(world.store.open(WatchRepository).list_watches(None)[0])
        == []
    )


@every_forge
def test_rebase_without_changes_starts_nothing_and_the_next_review_continues_from_it(world, repo):
    pull = repo.open(branch="topic")
    review(world, tag(3))
    pull.files = {"a.py": DIFF.replace("@@ -0,0 +1,4 @@", "@@ -20,0 +21,4 @@")}
    repo.push(pull)
    rebased = pull.head
    rest(world)
    assert (len(world.runs()), len(summaries(pull))) == (1, 1)
    push(repo, pull)
    rest(world)
    assert rebased in world.prompt() and world.runs()[-1].metadata["oah.watch"]["last_reviewed"] == rebased


@every_forge
def test_push_is_reviewed_if_the_forge_shows_no_diff_of_a_generated_file(world, repo):
    pull = repo.open(branch="topic")
    pull.files["big.lock"] = ""
    review(world, tag(9, "Pinned to a yanked version", "big.lock"))
    repo.push(pull)
    review(world, tag(9, "Pinned to a yanked version", "big.lock"))
    assert (len(world.runs()), len(summaries(pull)), count(world)) == (2, 1, ReviewCounts(2, 1))
    assert "not known to be fixed: 1." in status(pull)


@pytest.mark.parametrize(("kind", "version"), [*((each, "1.25.5") for each in KINDS), ("gitea", "1.26.0")])
def test_second_review_resolves_the_fixed_finding_and_leaves_the_answered_ones(world, repo, kind, version):
    world.forge.version = version
    pull = repo.open(branch="topic")
    review(world, *map(tag, (1, 2, 3)))
    fixed, disputed, resolved = line_comments(pull)
    [own] = repo.review(pull, lines=[("a.py", 4, "A person's remark")]).lines
    repo.reply(pull, disputed, "That is intended")
    resolve(pull, resolved.id)
    rest(world)
    assert len(world.runs()) == 1
    push(repo, pull)
    claims = (f'<fixed comment="{each}"/>' for each in (fixed.id, own.id, 1))
    review(world, "Better.", *claims, tag(2), tag(3))
    assert "That is intended" in world.prompt() and f"{resolved.id}, on a.py:3 (marked as resolved)" in world.prompt()
    can_resolve = (kind, version) != ("gitea", "1.25.5")
    assert (fixed.resolved, f"**Fixed** as of {pull.head[:12]}" in fixed.text) == (can_resolve, not can_resolve)
    assert (disputed.resolved, own.resolved, len(summaries(pull)), len(line_comments(pull))) == (False, False, 1, 5)
    assert all(each in status(pull) for each in ("No new findings", "Better.", "Fixed: [`a.py:1`]", "0.50 USD"))
    assert "not known to be fixed" not in status(pull)

    push(repo, pull)
    review(world, f'<fixed comment="{fixed.id}"/>', tag(1, "It is back"))
    assert ("It is back" in line_comments(pull)[-1].text, "Better." in status(pull)) == (True, False)
    assert (count(world), world.errors()) == (ReviewCounts(3, 4, 1), [])


@pytest.mark.parametrize("kind", ["gitlab"])
def test_thread_that_cannot_be_resolved_holds_nothing_up(world, repo):
    pull = repo.open(branch="topic")
    review(world, tag(1))
    world.forge.forbidden = r"/discussions/\d+$"
    push(repo, pull)
    review(world, f'<fixed comment="{line_comments(pull)[0].id}"/>', CLEAN)
    assert ("Fixed:" in status(pull), world.errors()) == (True, [])
    assert b"oah_watch_threads_unresolved_total 1.0" in world.telemetry.exposition()[0]


@pytest.mark.parametrize(
    ("result", "is_posted", "shown"),
    [
        ({"reply": CLEAN}, False, "No new findings"),
        ({"reply": CLEAN, "warnings": ("the run started although the setup failed",)}, False, "the setup failed"),
        ({"reply": "Line 3 divides by zero."}, True, "gave no verdict"),
        ({"reply": '<line-comment path="a.py" line="3">Never closed <no-findings/>'}, True, "gave no verdict"),
        ({"error": "provider_quota"}, False, "did not complete"),
        ({"reply": tag(3), "error": "limit_reached"}, True, "Reviews: 0.25 USD"),
    ],
)
def test_only_a_clean_or_failed_review_stays_in_the_status(world, repo, result, is_posted, shown):
    pull = repo.open(branch="topic")
    world.finish(start(world), files=0, **result)
    rest(world)
    assert (len(summaries(pull)), shown in status(pull), len(world.runs())) == (is_posted, True, 1)
    assert ("No new findings" in status(pull)) == (result.get("reply") == CLEAN)


@every_forge
def test_reviewer_gets_the_failed_checks(world, repo):
    pull = repo.open(branch="topic")
    repo.check(pull.head, "tests", "failed", "2 failed")
    repo.check(pull.head, "lint", "passed")
    rest(world)
    prompt = world.prompt()
    assert ("`tests` failed. Find out" in prompt, "Fix the cause" in prompt, "lint" in prompt) == (True, False, False)


@every_forge
@pytest.mark.parametrize("step", ["due", "running", "before", "after"])
def test_change_of_leader_gives_one_review(world, repo, step):
    def die(phase, method, path):
        if (phase, method) == (step, "POST") and path.endswith(("/reviews", "/bulk_publish")):
            world.forge.hook = lambda *_: None
            raise KeyboardInterrupt

    pull = repo.open(branch="topic")
    world.say(repo, pull, "Please have a look")
    if step == "due":  # The pull request is no longer among the listed changes.
        world.store.open(WatchRepository).end_poll(
            world.store.open(WatchRepository).list_watches(None)[0], world.clock.now().replace(2100), None
        )
        world.leader = world.new_leader()
    world.finish(start(world), reply=tag(3), files=0)
    if step in ("before", "after"):
        world.forge.hook = die
        with pytest.raises(KeyboardInterrupt):
            world.poll()
    world.leader = world.new_leader()
    world.poll(8)
    assert (len(world.runs()), len(summaries(pull)), count(world)) == (1, 1, ReviewCounts(1, 1))


def test_writers_request_goes_first_and_the_review_follows(world, repo):
    pull = repo.open(branch="topic")
    rest(world)
    world.say(repo, pull, "/oah rename it")
    assert [(each.status, each.run_class) for each in world.runs()] == [
        (RunStatus.CANCELLED, RunClass.BACKGROUND),
        (RunStatus.QUEUED, RunClass.INTERACTIVE),
    ]
    rest(world)
    world.work(repo, world.sessions()[-1])
    rest(world)
    assert (len(world.runs()), world.sessions()[-1].repository.ref) == (3, pull.head)


def test_stop_pauses_the_reviews_of_a_pull_request_until_the_next_request(world, repo):
    pull = repo.open(branch="topic")
    rest(world)
    world.say(repo, pull, "/oah stop")
    push(repo, pull)
    rest(world)
    assert [each.status for each in world.runs()] == [RunStatus.CANCELLED]
    assert REVIEWS_STOPPED in comments(pull, "stopped")[0]
    repo.comment(pull, "/oah review")
    review(world, CLEAN)
    assert (len(world.runs()), len(summaries(pull))) == (2, 1)
    push(repo, pull)
    rest(world)
    assert len(world.runs()) == 3


@every_forge
def test_findings_on_oahs_own_pull_request_start_no_fix(world, repo):
    _, session, pull = start_pull_request(world, repo)
    review(world, tag(3))
    rest(world)
    assert (len(line_comments(pull)), len(world.runs(session)), len(world.runs())) == (1, 1, 2)
    repo.check(pull.head, "tests", "failed")
    rest(world)
    assert len(world.runs(session)) == 2


@pytest.mark.parametrize("kind", ["github"])
def test_review_waits_for_the_quota_through_a_change_of_leader_and_a_command_does_not(world, repo):
    waiting, asked = repo.open(branch="topic"), repo.open(branch="other", by="robot")
    world.say(repo, waiting, "Please have a look")
    world.forge.limits.count("core", 3300)
    world.say(repo, asked, "/oah review")
    world.poll(25)
    world.leader = world.new_leader()
    rest(world)
    [watch] = world.store.open(WatchRepository).list_watches(None)
    assert (len(world.runs()), "1 automatic review(s) are waiting" in world.service.list_warnings(watch)[-1]) == (
        1,
        True,
    )
    assert b"oah_watch_reviews_waiting 1.0" in world.telemetry.exposition()[0]
    world.poll(4, seconds=900)
    assert (len(world.runs()), world.sessions()[-1].repository.ref, world.errors()) == (2, waiting.head, [])


def test_session_has_only_bound_secrets_and_the_watch_names_the_rest(world, repo):
    env = {**REVIEWER["env"], "NPM_TOKEN": {"secret": "PLAIN"}, "API_PASSWORD": "dummy-password", "MODE": "test"}
    servers = {"docs": {"command": "docs"}, "tracker": {"url": "https://a.test", "headers": {"X": "dummy"}}}
    watch = world.watch_with_reviews(repo, "pushed", env=env, mcp_servers=servers)
    assert "without API_PASSWORD, NPM_TOKEN, the MCP server tracker," in world.service.list_warnings(watch)[-1]
    pull = repo.open(branch="topic")
    review(world, CLEAN)
    world.say(repo, pull, "/oah review")
    automatic, requested = world.sessions()
    assert (set(automatic.env), set(automatic.options["mcp_servers"])) == ({"KEY", "MODE"}, {"docs"})
    assert (automatic.options["project_config"], requested.env) == ("trusted_branch", env)


@pytest.mark.parametrize(
    ("session", "problem"),
    [
        ({"env": {"KEY": {"secret": "PLAIN"}}}, "bound to its origin"),
        ({"env": {}}, "bound to its origin"),
        ({"agent": "coder"}, "which 'coder' cannot"),
        ({"project_config": "checkout"}, "from the checkout"),
    ],
)
def test_unsafe_watch_is_refused_and_the_earlier_one_stays(world, repo, session, problem):
    with pytest.raises(InvalidRequest, match=problem):
        world.watch_with_reviews(repo, "opened", **session)
    assert [each.reviews.event for each in world.store.open(WatchRepository).list_watches(None)] == ["pushed"]


def test_key_that_is_no_longer_bound_stops_reviews_and_the_status_says_so(world, repo):
    world.store.secrets.delete_secret(DEFAULT_WORKSPACE, "BOUND", by="test")
    pull = repo.open(branch="topic")
    world.poll(8)
    assert (world.runs(), len(pull.comments), "bound to its origin" in status(pull)) == ([], 1, True)
    assert b'oah_watch_reviews_total{outcome="failed"} 1.0' in world.telemetry.exposition()[0]


def test_prompt_marks_an_empty_description_and_names_no_review_that_was_not_posted(world, repo):
    pull = repo.open(branch="topic", body="")
    review(world, CLEAN)
    push(repo, pull)
    rest(world)
    assert world.prompt().endswith("by ann:\n\n(It is empty.)") and "earlier reviews" not in world.prompt()


def test_change_of_the_base_gives_a_review_of_all_changes(world, repo):
    pull = repo.open(branch="topic", base="release")
    review(world, CLEAN)
    repo.update(pull, base="main", files=pull.files | {"release.py": DIFF})
    world.poll()
    push(repo, pull)
    review(world, CLEAN)
    assert ("origin/main...HEAD" in world.prompt(), "last review covered" in world.prompt()) == (True, False)
    repo.update(pull, base="older", files=pull.files | {"older.py": DIFF})
    rest(world)
    assert len(world.runs()) == 3


@pytest.mark.parametrize("trigger", ["opened", "pushed"])
def test_review_that_closing_has_cancelled_follows_a_reopening(world, repo, trigger):
    world.watch_with_reviews(repo, trigger)
    pull = repo.open(branch="topic")
    rest(world)
    for state in ("closed", "open"):
        repo.update(pull, state=state)
        rest(world)
    assert [each.status for each in world.runs()] == [RunStatus.CANCELLED, RunStatus.QUEUED]


def test_retry_repeats_a_failed_review_under_the_same_restrictions(world, repo):
    pull = repo.open(branch="topic")
    review(world, "", error="provider_quota")
    world.say(repo, pull, "/oah retry")
    assert ([each.run_class for each in world.runs()], comments(pull, "declined")) == ([RunClass.BACKGROUND] * 2, [])
    review(world, CLEAN)
    world.say(repo, pull, "/oah retry")
    assert (len(world.runs()), len(comments(pull, "declined"))) == (2, 1)


@pytest.mark.parametrize("kind", ["github"])
def test_new_pull_request_is_not_even_read_while_the_quota_is_low_unless_it_gets_a_comment(world, repo):
    world.forge.limits.count("core", 3300)
    unread, asked = repo.open(branch="topic"), repo.open(branch="other")
    world.poll()
    world.say(repo, asked, "/oah review")
    world.poll(10)
    world.leader = world.new_leader()
    rest(world)
    assert [each for each in world.forge.requests if each[1].endswith(f"pulls/{unread.number}")] == []
    assert (len(world.runs()), world.errors()) == (1, [])
    assert b"oah_watch_reviews_waiting 1.0" in world.telemetry.exposition()[0]
    world.poll(6, seconds=900)
    assert (len(world.runs()), world.sessions()[-1].repository.ref) == (2, unread.head)


@pytest.mark.parametrize(
    ("command", "reply", "advances"),
    [
        ("/oah review, please", CLEAN, True),
        ("/oah review only the docs", CLEAN, False),
        ("/oah review", "I'll analyze this and get back to you", False),
    ],
)
def test_only_a_verdict_on_the_whole_change_advances_the_reviewed_commit(world, repo, command, reply, advances):
    pull = repo.open(branch="topic", by="robot")
    repo.comment(pull, command)
    review(world, reply)
    assert (len(summaries(pull)), "up to" in status(pull)) == (1, advances)


@every_forge
def test_old_commit_that_is_pushed_after_reviews_were_turned_on_is_reviewed(world):
    repo = world.forge.create()
    pull, before = repo.open(branch="topic"), world.clock.now()
    world.watch_with_reviews(repo, "pushed")
    push(repo, pull)
    repo.commit_times[pull.head] = before
    rest(world)
    assert len(world.runs()) == 1


def test_review_that_ends_after_the_merge_keeps_its_findings_and_invites_no_change(world, repo):
    pull = repo.open(branch="topic")
    world.finish(start(world), reply=tag(3), files=0)
    repo.update(pull, state="merged")
    world.poll()
    assert (len(line_comments(pull)), "/oah" in summaries(pull)[0]) == (1, False)


@every_forge
@pytest.mark.parametrize("failing", [r"(/files|diffs|\.diff)$", "POST .*(/reviews|/bulk_publish)$"])
def test_lasting_failure_delays_the_review_only_for_a_while_and_a_stop_not_at_all(world, repo, failing):
    pull = repo.open(branch="topic")
    world.finish(start(world), reply=tag(3), files=0)
    world.forge.failing = failing
    world.say(repo, pull, "/oah stop")
    [watch] = world.store.open(WatchRepository).list_watches(None)
    assert world.store.open(ThreadRepository).get_thread(watch, ItemRef(ItemKind.PULL_REQUEST, pull.number)).stopped_at
    world.poll(8, seconds=100)
    [posted] = comments(pull, "review")
    assert ("Wrong" in posted, len(comments(pull, "stopped")), pull.drafts, world.errors()) == (True, 1, [], [])


@pytest.mark.parametrize("kind", ["github"])
def test_cursor_waits_for_a_postponed_review_while_later_items_are_handled(world, repo):
    world.forge.limits.count("core", 3300)
    unread = repo.open(branch="topic")
    world.poll(seconds=600)
    world.say(repo, repo.open(), "Later")
    world.poll(2, seconds=200)
    assert world.store.open(WatchRepository).list_watches(None)[0].cursor <= unread.updated


@pytest.mark.parametrize("kind", ["github"])
@pytest.mark.parametrize(("poll_seconds", "polled", "started"), [(0, 3, 2), (10, 2, 1)])
def test_due_reviews_yield_to_overdue_polls_of_other_repositories(world, repo, poll_seconds, polled, started):
    def take_time(phase, method, path):
        if phase == "before":
            world.clock.seconds += poll_seconds if "/zoo" in path else 0.2

    for name in ("zoo1", "zoo2", "zoo3"):
        world.watch(world.forge.create(name))
    world.poll()
    repo.open(branch="one")
    repo.open(branch="two")
    world.poll()
    assert world.runs() == []
    world.forge.hook = take_time
    world.forge.requests.clear()
    world.poll(seconds=600)
    assert (sum("/zoo" in path for _, path, *_ in world.forge.requests), len(world.runs())) == (polled, started)


@pytest.mark.parametrize("kind", ["github"])
def test_due_review_starts_before_the_surveys_of_other_repositories(world, repo):
    other = world.forge.create("busy")
    world.watch(other)
    start_pull_request(world, other)
    world.poll(3, seconds=600)
    repo.open(branch="topic")
    world.poll()
    world.forge.requests.clear()
    world.poll(seconds=600)
    paths = [path for method, path, *_ in world.forge.requests if method == "POST"]
    assert [each.rpartition("/")[2] for each in paths] == ["comments", "graphql"]


def slow_down(world, seconds, suffix=""):
    def take_time(phase, method, path):
        world.clock.seconds += seconds if phase == "before" and path.endswith(suffix) else 0

    world.forge.hook = take_time


@pytest.mark.parametrize("kind", ["github"])
def test_label_does_not_wait_for_the_reviews_of_other_repositories(world):
    quiet, *reviewed = (world.forge.create(name) for name in "abcd")
    world.watch(quiet)
    for repo in reviewed:
        world.watch_with_reviews(repo, "opened")
    pulls = [repo.open(branch="topic") for repo in reviewed]
    rest(world)
    for session in world.sessions():
        world.finish(world.start(session), reply=tag(1), files=0)
    quiet.label(issue := quiet.open())
    slow_down(world, 1)
    world.poll()
    assert comments(issue, "status") and not all(each.reviews for each in pulls)
    world.poll(3)
    assert all(each.reviews for each in pulls)


@pytest.mark.parametrize("kind", ["github"])
def test_running_review_is_polled_more_often_than_a_quiet_repository(world, repo):
    pull = repo.open(branch="topic")
    fence = start(world)
    slow_down(world, 100, "/issues")
    world.poll()
    repo.comment(pull, "/oah stop")
    world.poll()
    assert world.store.runs.get_run(fence.run_id, None).cancel_requested_at
