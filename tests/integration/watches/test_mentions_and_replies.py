"""People reach OAH without its commands, and hear from it: in threads, as reviewers, by webhook and in the usage."""

import json
from datetime import date, timedelta

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.policy.webhooks.delivery import validate_subscription
from oah.core.specs.watch import WatchSpec
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.webhooks import NewWebhook
from tests.support.harnesses.watch_world import comments, start_issue, start_pull_request
from tests.support.mocks.mock_forge import APP_ID, KINDS, line_comments

pytestmark = pytest.mark.expensive
on_sqlite = pytest.mark.parametrize("store_url", ["sqlite"], indirect=True)


@on_sqlite
@pytest.mark.parametrize("kind", KINDS)
class TestEveryForge:
    def test_mention_and_assignment_count_only_from_when_the_watch_allows_them(self, world, repo):
        mentioned, assigned, by_outsider = (repo.open(each) for each in ("Mentioned", "Assigned", "Outsider"))
        repo.assign(assigned)
        world.say(repo, mentioned, "Can @oah do this?")
        world.watch(repo, mentions=True)
        repo.assign(by_outsider, by="eve")
        repo.comment(by_outsider, "@oah do it", by="eve")
        repo.update(assigned)
        world.say(repo, mentioned, "Thanks")
        assert world.runs() == []
        repo.assign(assigned)
        repo.comment(mentioned, "Please try, @OAH.")
        world.clock.seconds += 5
        world.watch(repo, mentions=True)
        world.poll(2)
        assert [(each.title, each.state) for each in world.sessions()] == [("Mentioned", "open"), ("Assigned", "open")]
        assert "ann assigned the issue to OAH" in world.prompt() and world.errors() == []

    def test_label_is_created_only_on_request(self, world, repo):
        def start(**options):
            return world.service.start(DEFAULT_WORKSPACE, "shop", WatchSpec.parse(options), by="test").has_label

        assert [start(), start(create_label=True), start(create_label=True), start()] == [False, True, True, True]
        assert sum(method == "POST" for method, *_ in world.forge.requests) == 1

    def test_requester_is_asked_for_a_review_once(self, world, repo):
        _, session = start_issue(world, repo)
        pull = world.work(repo, session)
        pull.reviewers = ["eve"]
        world.poll()
        assert sorted(pull.reviewers) == ["ann", "eve"]
        pull.reviewers = []
        world.say(repo, pull, "/oah more")
        assert pull.reviewers == []

    def test_line_comments_are_answered_in_their_threads(self, world, repo):
        _, session, pull = start_pull_request(world, repo)
        first, second = repo.review(pull, lines=[("a.py", 3, "Rename"), ("a.py", 9, "Why?")]).lines
        world.poll()
        assert "<reply-to comment=" in world.prompt()
        answers = {first.id: "Renamed.", second.id: "For speed, @eve.", 1: "Misdirected."}
        world.work(
            repo, session, reply="\n".join(f'<reply-to comment="{n}">{t}</reply-to>' for n, t in answers.items())
        )
        world.poll(3)
        posted = {each.line: each.text.partition("\n")[2] for each in line_comments(pull) if each.by == "oah"}
        assert posted == {3: "Renamed.", 9: "For speed, @\u200beve."}
        [rest] = comments(pull, "reply")
        assert "Misdirected." in rest and "Renamed" not in rest and "reply-to" not in rest and len(world.runs()) == 2

    def test_issue_of_a_granted_repository_arrives_and_any_other_is_named_as_missing(self, world, repo):
        protos, private = world.forge.create("protos"), world.forge.create("private")
        design = protos.open(body=f"The design ![]({protos.upload('a.png', b'image')})")
        protos.comment(design, "SECRET", by="eve")
        linked = protos.open(body="The decision")
        private.open(body="SECRET")
        for each in (protos, private):
            world.store_repository(each)
        world.store_repository(repo, reads=["protos"])
        issue, session = start_issue(
            world, repo, body=f"See Team/Protos#1, {linked.url}, team/protos#9 and team/private#1."
        )
        prompt = world.prompt()
        assert (
            all(each in prompt for each in ("The design", "The decision", ".git/oah-files/")) and "SECRET" not in prompt
        )
        world.finish(world.start(session))
        world.poll()
        for text in (prompt, comments(issue, "reply")[0]):
            assert "issue 1 of `team/private`, because" in text and "issue 9 of `team/protos`, because" in text
        assert not any("private" in path for _, path, *_ in world.forge.requests)


@on_sqlite
@pytest.mark.parametrize("kind", ["github"])
def test_app_is_mentioned_by_its_name(world):
    world.repository_fields = {"app_id": APP_ID}
    repo = world.forge.create()
    world.watch(repo, mentions=True)
    world.say(repo, repo.open(), "@oah fix it")
    assert len(world.runs()) == 1


@on_sqlite
def test_refused_review_request_is_not_repeated(world, repo):
    world.forge.forbidden = "requested_reviewers"
    start_pull_request(world, repo)
    world.poll(2)
    assert sum(status == 403 for *_, status in world.forge.requests) == 1 and world.errors() == []


@on_sqlite
def test_metadata_locates_each_request_in_the_prompt_without_copying_it(world, repo):
    issue = repo.open(body="It is\n\nbroken")
    repo.label(issue)
    world.say(repo, issue, "/oah use **cents**")
    [run] = world.runs()
    lines, requests = run.input.split("\n"), run.metadata["oah.watch"]["requests"]
    quoted = {each["kind"]: lines[each["lines"][0] - 1 : each["lines"][1]] for each in requests}
    assert quoted == {"label": ["> It is", "> ", "> broken"], "comment": ["> /oah use **cents**"]}
    assert "cents" not in json.dumps(run.metadata)


@pytest.mark.journey
def test_question_and_pull_request_reach_only_the_webhooks_that_name_them(world, repo):
    subscriptions = {
        "wh_new": ["question.asked", "pull_request.opened"],
        "wh_all": ["run.*", "dead_letter.*"],
        "wh_old": None,
    }
    for name, events in subscriptions.items():
        fields = {"url": "https://example.org", "secret": "whsec_x", "timeout": timedelta(seconds=9), "by": "test"}
        webhook = NewWebhook(id=name, workspace_id=DEFAULT_WORKSPACE, events=validate_subscription(events), **fields)
        world.store.webhooks.create_webhook(webhook)
    issue, session = start_issue(world, repo)
    fence = world.start(session)
    for _ in range(2):
        world.store.questions.record_questions([NewQuestion(fence, "q", "question", {"text": "Cents?"})])
        pull = world.publish(repo, fence)

    def claim(name):
        batch = world.store.deliveries.claim_deliveries(name, limit=9, hold=timedelta(0))
        return sorted((json.loads(each.body) for each in batch.claimed), key=lambda each: each["number"])

    asked, opened = claim("wh_new")
    assert (asked["type"], asked["url"], asked["data"]["question"]["text"]) == ("question.asked", issue.url, "Cents?")
    assert (opened["type"], opened["url"], opened["title"]) == ("pull_request.opened", pull.url, "Fix it")
    assert asked["actor"] == opened["actor"] == "watch:shop:ann" and claim("wh_all") == claim("wh_old") == []


@pytest.mark.journey
def test_usage_counts_the_outcomes_of_the_sessions_own_pull_requests(world, repo):
    def report(since=None, actor=None):
        return world.store.usage.usage_by_repository(DEFAULT_WORKSPACE, since=since, until=None, actor=actor)

    (_, _, merged), (issue, _, late), (_, _, closed) = (start_pull_request(world, repo) for _ in range(3))
    persons = repo.open(branch="feature")
    world.say(repo, persons, "/oah finish")
    world.work(repo, world.sessions()[-1])
    repo.update(issue, state="closed")  # The session ends before its pull request does.
    repo.update(merged, state="closed")
    world.poll(2)
    for pull, state in ((merged, "merged"), (late, "merged"), (closed, "closed"), (persons, "merged")):
        repo.update(pull, state=state)
    world.poll(2)
    shop = report()["shop"]
    assert (shop.opened, shop.merged, shop.closed, shop.usage.cost_usd, shop.cost_per_merge) == (3, 2, 1, 1.0, 0.5)
    assert report(actor="watch:shop:ann") == {"shop": shop} and report(actor="key:1") == report(date.max) == {}


@pytest.mark.parametrize("kind", ["github"])
@pytest.mark.parametrize("stop", ["/oah stop", "@oah stop"])
def test_stop_works_while_the_assignment_cannot_be_read(world, repo, stop):
    world.watch(repo, mentions=True)
    issue = repo.open("Assigned")
    repo.assign(issue)
    world.poll(2)
    world.forge.failing = "/events$"
    world.say(repo, issue, stop)
    assert ([each.status for each in world.runs()], len(world.errors())) == (["cancelled"], 1)
