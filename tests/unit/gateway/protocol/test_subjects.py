"""Tests for mailbox subject parsing and subscription matching."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.messaging.message import Priority
from oah.gateway.protocol import subjects
from oah.gateway.protocol.subjects import InvalidSubject, MailboxSelector, ProtocolVersion, RequestSubject, Verb
from oah.gateway.pubsub.subject_trie import SubjectTrie

MSG = "$mq9.AI.MAILBOX.MSG."
ALL = tuple(Priority)


@pytest.mark.parametrize(
    ("rest", "address", "priorities"),
    [
        ("task", "task", ALL),
        ("task.*", "task", ALL),
        ("task.>", "task", ALL),
        ("task.urgent", "task", (Priority.URGENT,)),
        ("task.critical", "task", (Priority.CRITICAL,)),
        ("task.normal", "task", (Priority.NORMAL,)),
        ("task.queue", "task.queue", ALL),
        ("task.queue.*", "task.queue", ALL),
        ("task.urgent.*", "task.urgent", ALL),
        ("m-0f.>", "m-0f", ALL),
        ("urgent", "urgent", ALL),
        ("ses_01j", "ses_01j", ALL),
    ],
)
def test_a_subscription_names_one_mailbox(rest: str, address: str, priorities: tuple[Priority, ...]) -> None:
    assert subjects.parse_subscribe_subject(MSG + rest) == MailboxSelector(address, priorities)


@pytest.mark.parametrize(
    "subject",
    [
        *(MSG + rest for rest in ("*", ">", "*.*", "*.>", "*.critical", "a*", "#", "a.#", "", ".", "a..b", ".a", "a.")),
        *(MSG + rest for rest in ("a.*.*", "*.a.*", "A", "a b", "$x", "x" * 129, "a.*.urgent", "task.>.x")),
        *("$mq9", "$mq9.>", "$mq9.*", "$mq9.AI.>", "$mq9.AI.MAILBOX.>", "$mq9.AI.*.MSG.a", "$mq9.AI.MAILBOX.MSG"),
        *("$mq9.AI.MAILBOX.LIST.a", "$mq9.AI.MAILBOX.CREATE", "$mq9.AI.MSG.SEND.a", "$mq9.AI.PUBLIC.LIST"),
    ],
)
def test_subscription_without_single_mailbox_is_rejected(subject: str) -> None:
    assert subjects.is_mailbox_subject(subject)
    assert isinstance(subjects.parse_subscribe_subject(subject), InvalidSubject)


@pytest.mark.parametrize(
    ("rest", "expected_request"),
    [
        ("MAILBOX.CREATE", RequestSubject(Verb.CREATE)),
        ("MAILBOX.MSG.a.b", RequestSubject(Verb.SEND, ProtocolVersion.MAIL, "a.b")),
        ("MAILBOX.MSG.a.b.urgent", RequestSubject(Verb.SEND, ProtocolVersion.MAIL, "a.b", Priority.URGENT)),
        ("MAILBOX.MSG.urgent", RequestSubject(Verb.SEND, ProtocolVersion.MAIL, "urgent")),
        ("MAILBOX.LIST.a.b", RequestSubject(Verb.LIST, ProtocolVersion.MAIL, "a.b")),
        ("MAILBOX.LIST.a.urgent", RequestSubject(Verb.LIST, ProtocolVersion.MAIL, "a.urgent")),
        ("MAILBOX.DELETE.a.b.7", RequestSubject(Verb.DELETE, ProtocolVersion.MAIL, "a.b", None, "7")),
        ("MSG.SEND.a.urgent", RequestSubject(Verb.SEND, ProtocolVersion.PULL, "a.urgent")),
        ("MSG.FETCH.a", RequestSubject(Verb.FETCH, ProtocolVersion.PULL, "a")),
        ("MSG.ACK.a", RequestSubject(Verb.ACK, ProtocolVersion.PULL, "a")),
        ("MSG.QUERY.a", RequestSubject(Verb.QUERY, ProtocolVersion.PULL, "a")),
        ("MSG.DELETE.a.7", RequestSubject(Verb.DELETE, ProtocolVersion.PULL, "a", None, "7")),
        ("AGENT.REGISTER", RequestSubject(Verb.REGISTER, ProtocolVersion.PULL)),
        ("AGENT.DISCOVER", RequestSubject(Verb.DISCOVER, ProtocolVersion.PULL)),
    ],
)
def test_publish_subject_is_parsed_as_request(rest: str, expected_request: RequestSubject) -> None:
    assert subjects.parse_publish_subject(subjects.BASE + rest) == expected_request


@pytest.mark.parametrize(
    "rest",
    [
        *("", "MAILBOX", "MAILBOX.MSG", "MAILBOX.MSG.", "MAILBOX.MSG.*", "MAILBOX.MSG.a.*", "MAILBOX.MSG.>"),
        *("MAILBOX.DELETE.7", "MAILBOX.NOPE.a", "mailbox.msg.a", "MSG.SEND.A", "AGENT.NOPE", "MAILBOX.CREATE.x"),
    ],
)
def test_invalid_publish_subject_is_rejected(rest: str) -> None:
    assert isinstance(subjects.parse_publish_subject(subjects.BASE + rest), InvalidSubject)


@given(st.text(max_size=60))
def test_arbitrary_subject_is_parsed_or_rejected(text: str) -> None:
    assert isinstance(subjects.parse_publish_subject(subjects.BASE + text), RequestSubject | InvalidSubject)
    found = subjects.parse_subscribe_subject(MSG + text)
    assert isinstance(found, MailboxSelector | InvalidSubject)
    if isinstance(found, MailboxSelector):
        assert not set("*># \t$") & set(found.address)


def test_delivery_subject_round_trips_as_publish() -> None:
    for priority in Priority:
        parsed = subjects.parse_publish_subject(subjects.message_subject("a.b", priority))
        assert isinstance(parsed, RequestSubject)
        assert (parsed.address, parsed.priority or Priority.NORMAL) == ("a.b", priority)


@dataclass(eq=False)
class FakeSubscription:
    subject: str
    queue: str | None = None


def _tree_matches(pattern: str, subject: str) -> bool:
    interest: SubjectTrie[FakeSubscription] = SubjectTrie()
    interest.add(FakeSubscription(pattern))
    return bool(list(interest.find_matches(subject)))


@pytest.mark.parametrize(
    ("pattern", "subject", "matches"),
    [
        *(("a", "a", True), ("a", "b", False), ("a", "a.b", False), ("a.b", "a", False), ("*", "a", True)),
        *(("*", "a.b", False), ("a.*", "a.b", True), ("a.*", "a", False), ("a.*.c", "a.b.c", True), (">", "a.b", True)),
        *(("a.>", "a", False), ("a.>", "a.b", True), ("a.>", "a.b.c", True), ("*.>", "a", False), ("*.>", "a.b", True)),
        *(("a*", "ab", False), ("a*", "a*", True), ("_INBOX.x.*", "_INBOX.x.y", True)),
    ],
)
def test_patterns(pattern: str, subject: str, matches: bool) -> None:
    assert _tree_matches(pattern, subject) is matches


TOKENS = st.lists(st.sampled_from(["a", "b", "*"]), min_size=1, max_size=4)


def _matches(pattern: list[str], subject: list[str]) -> bool:
    if pattern and pattern[-1] == ">":
        return len(subject) >= len(pattern) and all(p in ("*", s) for p, s in zip(pattern[:-1], subject, strict=False))
    return len(pattern) == len(subject) and all(p in ("*", s) for p, s in zip(pattern, subject, strict=True))


@given(
    st.lists(st.tuples(TOKENS, st.booleans()), max_size=8),
    st.lists(st.sampled_from(["a", "b"]), min_size=1, max_size=5),
    st.sets(st.integers(0, 7)),
)
def test_tree_agrees_with_reference_matcher(
    patterns: list[tuple[list[str], bool]], subject: list[str], gone: set[int]
) -> None:
    whole = [[*tokens, ">"] if rest else tokens for tokens, rest in patterns]
    ears = [FakeSubscription(".".join(tokens)) for tokens in whole]
    interest: SubjectTrie[FakeSubscription] = SubjectTrie()
    for ear in ears:
        interest.add(ear)
        interest.add(ear)
    for at in gone & set(range(len(ears))):
        interest.remove(ears[at])
        interest.remove(ears[at])
    left = [ear for at, ear in enumerate(ears) if at not in gone]
    assert len(interest) == len(left)
    wanted = {id(ear) for ear in left if _matches(ear.subject.split("."), subject)}
    assert {id(ear) for ear in interest.find_matches(".".join(subject))} == wanted


def test_delivery_selects_one_member_per_queue_group() -> None:
    interest: SubjectTrie[FakeSubscription] = SubjectTrie()
    plain, own = FakeSubscription("a"), FakeSubscription("a")
    workers = [FakeSubscription("a", "w"), FakeSubscription("*", "w"), FakeSubscription("a", "w")]
    for ear in (plain, own, *workers, FakeSubscription("a", "v")):
        interest.add(ear)
    for number in range(3):
        chosen = interest.select_recipients("a", lambda of, number=number: number % of, lambda ear: ear is own)
        assert plain in chosen
        assert own not in chosen
        assert len([ear for ear in chosen if ear.queue == "w"]) == 1
        assert len(chosen) == 3


def test_an_empty_tree_keeps_no_branches() -> None:
    interest: SubjectTrie[FakeSubscription] = SubjectTrie()
    ears = [FakeSubscription(f"_INBOX.{number}.*") for number in range(100)]
    for ear in ears:
        interest.add(ear)
    for ear in ears:
        interest.remove(ear)
    assert interest._root.next == {}
