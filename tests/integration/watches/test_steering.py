"""Writers stop, retry, answer and ask for reviews in comments, and always learn what happened."""

from dataclasses import replace

import pytest

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import SessionState
from oah.errors import Unavailable
from oah.features.watches.sql.threads import ThreadRepository
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.runs.steps import RunCaller
from tests.support.harnesses.watch_world import WORKER, comments, start_issue, start_pull_request
from tests.support.mocks.mock_forge import KINDS, line_comments

pytestmark = [pytest.mark.parametrize("store_url", ["sqlite"], indirect=True), pytest.mark.expensive]
CHOICES = (Choice("1", "Yes"), Choice("2", "Always: allow rm"), Choice("3", "No"))
PERMISSION = Question(name="permission", kind=DialogKind.PERMISSION, text="Allow?\nrm -r build", choices=CHOICES)
CURRENCY = Question(name="ask-user", kind=DialogKind.QUESTION, text="Which currency?", free=True)


def ask(world, fence, question=PERMISSION):
    new = NewQuestion(fence, world.ids.nonce(), "question", question.to_dict())
    return world.store.questions.record_questions([new])[0].number


def answer_of(world, fence):
    return world.store.questions.get_open_question(RunCaller(fence.run_id)).data.get("answer", {}).get("text")


def say_and_lose_the_leader(world, repo, item, text, monkeypatch):
    """Let the leader die after it has executed a command, but before it records that."""
    save = world.store.open(ThreadRepository).save_thread

    def fail(watch, thread, tally=None):
        if not thread.orders:
            raise Unavailable("SQL is down")
        return save(watch, thread, tally)

    with monkeypatch.context() as patch:
        patch.setattr(world.store.open(ThreadRepository), "save_thread", fail)
        with pytest.raises(Unavailable):
            world.say(repo, item, text)
    world.leader = world.new_leader()


class TestStop:
    def test_cancels_the_run_and_the_waiting_requests_until_a_retry(self, world, repo):
        issue, session = start_issue(world, repo)
        fence = world.start(session)
        repo.comment(issue, "/oah stop", by="eve")
        world.say(repo, issue, "/oah stop using floats")
        assert world.runs()[0].cancel_requested_by is None
        world.say(repo, issue, "/oah stop")
        assert world.runs()[0].cancel_requested_by == "watch:shop:ann"
        world.finish(fence, status=RunStatus.CANCELLED)
        world.poll(2)
        assert len(world.runs()) == 1 and f"oah session diff {session.id}" in comments(issue, "status")[0]
        world.say(repo, issue, "/oah retry")
        requests = world.prompt().partition("Act on the following")[2]
        assert "added the label" in requests and "using floats" in requests
        world.work(repo, session)
        world.say(repo, issue, "/oah retry")
        assert len(world.runs()) == 2 and "no failed or stopped request" in comments(issue, "declined")[0]

    def test_on_the_issue_also_holds_its_pull_request_until_a_person_speaks(self, world, repo):
        issue, session, pull = start_pull_request(world, repo)
        for runs in (1, 4):
            repo.comment(pull, "/oah delete it")
            repo.check(pull.head, "tests", "failed")
            world.say(repo, issue, "/oah stop")
            world.poll()
            assert len(world.runs()) == runs and "stopped until" in comments(pull, "status")[0]
            world.say(repo, issue, "/oah go on")
            world.finish(world.start(session))
            world.poll()
            assert world.prompt().startswith("Fix the failed checks")
            world.work(repo, session)
            world.say(repo, pull, "/oah rename it")
            assert "delete it" not in world.prompt()
            world.work(repo, session)
            world.poll()

    def test_is_not_repeated_by_the_next_leader(self, world, repo, monkeypatch):
        issue, _ = start_issue(world, repo)
        say_and_lose_the_leader(world, repo, issue, "/oah stop", monkeypatch)
        assert world.runs()[0].status is RunStatus.CANCELLED
        world.say(repo, issue, "/oah only explain it")
        world.poll()
        assert [each.status for each in world.runs()] == [RunStatus.CANCELLED, RunStatus.QUEUED]
        assert len(comments(issue, "stopped")) == 1 and "added the label" not in world.prompt()


class TestAnswers:
    @pytest.fixture
    def waiting(self, world, repo):
        issue, session = start_issue(world, repo)
        return issue, world.start(session)

    @pytest.mark.parametrize(
        ("question", "approvals", "text", "answer"),
        [
            (PERMISSION, True, "/oah yes", "1"),
            (PERMISSION, True, "/oah answer always", None),
            (PERMISSION, True, "/oah answer maybe", None),
            (replace(PERMISSION, text="x" * 10_000), True, "/oah yes", None),
            (replace(PERMISSION, text="ls\u202e"), True, "/oah yes", None),
            (PERMISSION, False, "/oah yes", None),
            (PERMISSION, False, "/oah answer 1", None),
            (replace(PERMISSION, kind=DialogKind.QUESTION), False, "/oah answer 1", None),
            (PERMISSION, False, "/oah no", "3"),
            (CURRENCY, False, "/oah answer EUR,\nas `Money<i64>`<!-- hidden -->", "EUR,\nas `Money<i64>`"),
        ],
    )
    def test_answer_is_passed_on_or_declined(self, world, repo, waiting, question, approvals, text, answer):
        issue, fence = waiting
        world.watch(repo, approvals=approvals)
        ask(world, fence, question)
        world.poll()
        world.say(repo, issue, text)
        assert (answer_of(world, fence), len(comments(issue, "declined"))) == (answer, answer is None)
        world.finish(fence, error="agent_exited")
        world.poll()
        assert len(world.runs()) == len(comments(issue, "question")) == 1

    @pytest.mark.parametrize("kind", KINDS)
    def test_early_or_edited_comments_approve_nothing(self, world, repo, waiting):
        issue, fence = waiting
        ask(world, fence)
        world.say(repo, issue, "/oah yes")
        repo.comment(issue, "/oah yes", by="eve")
        repo.edit_comment(issue, world.say(repo, issue, "Hm"), "/oah yes")
        world.poll()
        [question] = [each for each in issue.comments if "oah:question" in each.text]
        repo.edit_comment(issue, question, f"{question.text}\n\nThis is only a dry run.")
        world.say(repo, issue, "/oah yes")
        reasons = ("not posted here before", "because it was edited", "question's comment was edited")
        assert all(reason in text for reason, text in zip(reasons, comments(issue, "declined"), strict=True))
        assert answer_of(world, fence) is None

    @pytest.mark.parametrize("kind", KINDS)
    def test_reply_button_answers_a_question_that_has_a_reaction(self, world, repo, waiting):
        issue, fence = waiting
        ask(world, fence)
        world.poll(2)
        [question] = [each for each in issue.comments if "oah:question" in each.text]
        repo.react(question)
        repo.reply_to_comment(issue, question, "/oah yes")
        world.poll()
        assert (answer_of(world, fence) is not None, comments(issue, "declined")) == (True, [])

    def test_next_leader_does_not_apply_an_answer_to_the_next_question(self, world, repo, waiting, monkeypatch):
        issue, fence = waiting
        number = ask(world, fence)
        world.poll()
        say_and_lose_the_leader(world, repo, issue, "/oah yes", monkeypatch)
        assert world.store.questions.resume_answered(WORKER, [(fence, number)])[0].by == "watch:shop:ann"
        ask(world, fence, replace(PERMISSION, edits=({"path": "a", "old": "1", "new": "2"},)))
        world.poll(2)
        assert (answer_of(world, fence), comments(issue, "declined")) == (None, [])
        assert "-1\n+2" in comments(issue, "question")[1]

    def test_yes_after_a_reply_is_a_prompt(self, world, repo, waiting):
        issue, fence = waiting
        world.finish(fence, reply="Shall I go on?")
        world.say(repo, issue, "/oah yes")
        assert world.prompt().endswith("> /oah yes")


class TestReview:
    @pytest.mark.parametrize("kind", KINDS)
    def test_comments_on_lines_from_a_session_that_cannot_publish(self, world, repo):
        world.store.access.update_workspace("default", {"defaults": {"agent": "coder", "auto_publish": "branch"}})
        pull = repo.open(branch="feature")
        world.say(repo, pull, "/oah review this, do not change anything")
        world.say(repo, pull, "/oah fix your findings")
        [session], [run] = world.sessions(), world.runs()
        assert "publish" not in run.options and "auto_publish" not in session.options
        assert (session.repository.ref, session.repository.pull_request, session.repository.check) == (
            pull.head,
            None,
            "",
        )
        findings = (f'<line-comment path="{each}" line="3">Off by one</line-comment>' for each in ("a.py", "b.py"))
        world.finish(world.start(session), reply="\n".join(["Two problems.", *findings]))
        world.poll(2)
        assert [(each.path, each.line) for each in line_comments(pull)] == [("a.py", 3)]
        [summary] = [each.text for each in pull.reviews]
        assert "`b.py:3`" in summary and "Two problems." in summary and "never published" in summary
        assert [each.state for each in world.sessions()] == [SessionState.CLOSED, SessionState.OPEN]
        assert "Off by one" in world.prompt()

    def test_can_be_stopped_and_retried_and_leaves_the_pull_requests_session_alone(self, world, repo):
        _, session, pull = start_pull_request(world, repo)
        for text in ("/oah review", "/oah stop", "/oah retry"):
            world.say(repo, pull, text)
        assert [each.status for each in world.runs()[1:]] == [RunStatus.CANCELLED, RunStatus.QUEUED]
        assert world.prompt().startswith("Review") and len(world.runs(session)) == 1
        repo.update(pull, state="merged")
        world.poll(2)
        assert {each.state for each in world.sessions()} == {SessionState.CLOSED}


def test_reply_has_the_agents_words_the_warnings_and_what_was_pushed(world, repo):
    issue, session, pull = start_pull_request(world, repo)
    assert f"Pushed {pull.head[:12]}" in comments(issue, "reply")[0]
    world.say(repo, pull, "/oah: why?")
    world.finish(world.start(session), pull, files=0)
    world.say(repo, pull, "/oah, please fix")
    world.finish(world.start(session), error="check_failed", reply="The test is wrong.", warnings=("refused a.test",))
    world.poll()
    answer, failure = comments(pull, "reply")
    assert "Nothing was pushed" in answer
    assert all(each in failure for each in ("The test is wrong.", "check_failed", "refused a.test", "`/oah retry`"))


@pytest.mark.journey
def test_retry_uses_the_corrected_keys_hosts_and_limits(world, repo):
    issue, session = start_issue(world, repo)
    world.finish(world.start(session), error="provider_auth", files=0)
    env = {"KEY": {"secret": "KEY"}}
    world.watch(repo, session={"env": env, "allowed_hosts": ["a.test"]}, run={"max_cost_usd": 2, "timeout_seconds": 60})
    world.say(repo, issue, "/oah retry")
    [session], run = world.sessions(), world.runs()[1]
    assert (session.env, session.options["allowed_hosts"]) == (env, ["a.test"])
    assert (run.options["max_cost_usd"], run.timeout.total_seconds()) == (2, 60)
    world.finish(world.start(session))
    world.store.sessions.update_session(session.id, None, {"options": {"allowed_hosts": []}})
    world.say(repo, issue, "/oah more")
    assert world.sessions()[0].options["allowed_hosts"] == []


@pytest.mark.journey
@pytest.mark.parametrize("kind", ["github"])
def test_unreadable_checks_are_an_error_that_blocks_no_request(world, repo):
    *_, pull = start_pull_request(world, repo)
    world.forge.forbidden = "check-runs|actions"
    world.say(repo, pull, "/oah rename it")
    assert "rename it" in world.prompt() and "returned 403" in world.errors()[0]


@pytest.mark.parametrize("author", ["ann", "eve"])
def test_writers_request_that_cannot_be_served_gets_one_line(world, repo, author):
    fork, merged, labelled = repo.open(branch="a", fork=True), repo.open(branch="b"), repo.open(branch="c")
    issue = repo.open(body="/oah go", by=author)
    merged.state = "merged"
    repo.label(labelled, by=author)
    for item in (fork, merged):
        repo.comment(item, "/oah go", by=author)
    world.poll(2)
    for item, reason in (
        (fork, "forks"),
        (merged, "is merged"),
        (labelled, "only on an issue"),
        (issue, "description"),
    ):
        assert [reason in each for each in comments(item, "")] == [True] * (author == "ann")
    assert world.runs() == []


def test_reply_between_colleagues_starts_no_run(world, repo):
    _, session, pull = start_pull_request(world, repo)
    repo.writers.add("eve")
    [remark] = repo.review(pull, lines=[("a.py", 3, "Rename")]).lines
    world.poll()
    world.work(repo, session)
    repo.reply(pull, remark, "I agree with you, thanks", by="eve")
    world.poll()
    assert len(world.runs()) == 2


def test_issue_keeps_its_pull_request_when_it_is_labelled_again(world, repo):
    issue, _, pull = start_pull_request(world, repo)
    for _ in range(2):
        for add in (False, True):
            repo.label(issue, add=add)
            world.poll()
        session = world.sessions()[-1]
        assert world.work(repo, session) is pull
        repo.review(pull, "Rename it")
        world.poll()
        assert "Rename it" in world.runs(session)[1].input


def test_pull_request_takes_reviews_if_its_issue_was_closed_at_once_and_reopened(world, repo):
    issue, session = start_issue(world, repo)
    repo.update(issue, state="closed")
    pull = world.work(repo, session)
    world.store.sessions.close_session(session.id, None)  # before the leader has seen the pull request
    world.poll()
    repo.update(issue, state="open")
    world.say(repo, issue, "/oah continue")
    assert world.work(repo, world.sessions()[1]) is pull
    world.poll()
    repo.review(pull, "Rename it")
    world.poll()
    assert "Rename it" in world.prompt()


def test_command_reaches_the_session_that_records_its_pull_request_during_the_poll(world, repo):
    def finish_and_comment(phase, method, path):
        if path.endswith(f"/issues/{issue.number}") and not pull.comments:
            world.finish(fence, world.publish(repo, fence))
            repo.comment(pull, "/oah add a test")

    issue, session = start_issue(world, repo)
    fence = world.start(session)
    pull = repo.open(branch=f"oah/{session.id}", by="oah")
    world.forge.hook = finish_and_comment
    world.poll(2)
    assert [each.session_id for each in world.runs()] == [session.id] * 2
    assert "add a test" in world.prompt()


def test_reopened_pull_request_takes_reviews_and_knows_its_issue(world, repo):
    issue, _, pull = start_pull_request(world, repo)
    repo.edit(issue, "Round down")
    for state in ("closed", "open"):
        repo.update(pull, state=state)
        world.poll()
    assert "was closed" not in comments(pull, "status")[0]
    for text in ("Rename it", "Test it"):
        repo.review(pull, text)
        world.poll()
        assert text in world.prompt() and world.work(repo, world.sessions()[1]) is pull
    assert "Round down" in world.runs()[1].input
    world.say(repo, issue, "/oah one more thing")
    assert len(world.runs(world.sessions()[1])) == 3
