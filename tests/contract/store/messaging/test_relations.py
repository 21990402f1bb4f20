"""Messages between related sessions: who may send them, and which run covers their wakes."""

from dataclasses import replace

import pytest

from oah.core.model.messaging.message import Sender
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.model.sessions.session import HoldReason
from oah.core.options import AUTOMATIC_REVIEW, NEEDS_RELEASE
from oah.core.policy.monitoring.problems import MIN_WAKE_CHAIN, find_wake_chains
from oah.ports.store.protocol import Settlement
from tests.support.harnesses.agent_mail import AgentMail


def as_sender(run):
    return Sender(by=f"run:{run.id}", session_id=run.session_id, run_id=run.id)


@pytest.fixture
def open_mail(store_driver):
    template = store_driver.store.sessions.get_session("s1", None)

    def open_session(name, parent=None, **options):
        session = replace(template, id=f"ses_{name}", parent_run_id=parent and parent.id, options=options)
        return AgentMail(store_driver, store_driver.store.sessions.create_session(session).id).eager().resumable()

    return open_session


def finish_run(mail, **fields):
    mail.store_driver.submit(mail.session, **fields)
    run, fence = mail.start()
    mail.end(fence)
    return run


def answer(mail, to):
    wake, fence = mail.start()
    mail.deliver_all(fence)
    [sent] = to.send("Thanks!", sender=as_sender(wake))
    mail.end(fence)
    return sent.wake.run


@pytest.fixture
def conversation(open_mail):
    """A finished run with a limit, whose message has woken its child."""
    lead = open_mail("lead")
    root = finish_run(lead, options={"max_tokens": 100}, by="key:k1:ann")
    child = open_mail("child", root)
    child.send("Hello.", sender=as_sender(root))
    return root, lead, child


def test_run_covers_the_whole_conversation_with_its_child(conversation, open_mail):
    root, lead, child = conversation
    for wake in (answer(child, lead), answer(lead, child)):
        assert (wake.parent_run_id, wake.actor) == (root.id, f"run:{root.id}")
        assert [each.max_tokens for each in lead.store.usage.list_limits(wake.id, wake.workspace_id)] == [100]
    unrelated = answer(child, open_mail("other"))
    assert (unrelated.parent_run_id, unrelated.actor) == (None, "key:k1:ann")


def test_cancel_of_the_finished_run_ends_the_conversation(conversation):
    root, lead, child = conversation
    wake = answer(child, lead)
    replies = lead.store.cancellations.cancel_runs([root.id], None, by="alice")
    assert [(each.run.id, each.result) for each in replies] == [(root.id, "signalled"), (wake.id, "removed")]
    assert lead.sweep().wakes == ()
    assert [(each.state, each.reason) for each in lead.all()] == [("queued", "held")]
    assert lead.store.agent_messages.wake_session(lead.session, None, by="alice").accepted.run.parent_run_id is None
    assert lead.deliver_all(lead.start()[1]) == ["Thanks!"]


@pytest.mark.parametrize("status", [RunStatus.FAILED, RunStatus.TIMED_OUT])
def test_child_does_not_wake_a_lead_whose_run_has_failed(open_mail, status):
    lead = open_mail("lead", delegate_to=["shell"])
    lead.store_driver.submit(lead.session)
    root, fence = lead.start()
    task = finish_run(open_mail("child", root), parent_run_id=root.id)
    lead.store_driver.settle(fence, status)
    assert lead.send("Done.", sender=as_sender(task))[0].wake is None


def test_reached_limit_ends_only_the_covered_wakes(conversation):
    _, _, child = conversation
    failure = Outcome(RunStatus.FAILED, error=RunError("usage_limit", "reached"))
    child.store.attempts.settle([Settlement(child.start()[1], failure)])
    assert child.sweep().wakes == ()
    assert child.send("From a person.")[0].wake.run.parent_run_id is None


@pytest.mark.parametrize(
    ("own", "other"), [({NEEDS_RELEASE: True}, {}), ({AUTOMATIC_REVIEW: True}, {}), ({}, {"messages_from": "related"})]
)
def test_restriction_separates_whole_trees(open_mail, own, other):
    def open_tree(name, options):
        parent = open_mail(name, **options)
        root = finish_run(parent)
        child = open_mail(f"{name}child", root)
        return (parent, child), (as_sender(root), as_sender(finish_run(child)))

    (first, first_senders), (second, second_senders) = open_tree("a", own), open_tree("b", other)
    codes = {mail.try_send("Push.", sender=each)[0].code for mail in second for each in first_senders}
    assert codes == {"message_refused"}
    for tree, senders in ((first, first_senders), (second, second_senders)):
        for mail in tree:
            assert all(mail.send("Hello.", sender=each) for each in (*senders, None))


def test_long_chain_between_unrelated_sessions_is_a_problem_until_it_is_paused(open_mail):
    def list_problems(workspace=None):
        chains = speaker.store.problems.read_facts(workspace).wake_chains
        return [(each.culprit, each.runs, each.commands[0]) for each in find_wake_chains(chains)]

    speaker, listener = open_mail("a"), open_mail("b")
    speaker.send("Greet the other agent.")
    for _ in range(MIN_WAKE_CHAIN - 2):
        answer(speaker, listener)
        speaker, listener = listener, speaker
    assert list_problems() == []
    answer(speaker, listener)
    assert (list_problems(), list_problems("other")) == ([("ses_a", MIN_WAKE_CHAIN, "oah session pause ses_a")], [])
    speaker.store.sessions.hold_session(listener.session, None, HoldReason.PAUSED, until_in=None)
    assert list_problems() == []
