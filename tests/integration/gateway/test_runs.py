"""Test the permissions and lifetime of run keys over NATS."""

import json
import threading
from dataclasses import replace
from typing import Any, cast

import pytest

from oah.core.model.access.workspace import DEFAULT_WORKSPACE, Scope
from oah.core.model.ids import SessionId
from oah.core.model.runs.run import RunStatus
from oah.gateway import connection
from oah.ports.store.messaging.agent_messages import MessageFilter
from oah.services.access import api_keys, run_keys
from oah.services.access.run_keys import run_key
from tests.support import eventually
from tests.support.harnesses.gateway import Gateway, MakeGateway, subject
from tests.support.harnesses.store_driver import StoreDriver, fence_of
from tests.support.mocks.store_doubles import intercept

REVOKED = b"-ERR 'User Authentication Revoked'"


@pytest.fixture
def gateway(make_gateway: MakeGateway, monkeypatch: pytest.MonkeyPatch) -> Gateway:
    """Provide a gateway that requires keys and revalidates them frequently."""
    monkeypatch.setattr("oah.gateway.keepalive.KEY_RECHECK_SECONDS", 0.1)
    monkeypatch.setattr("oah.gateway.keepalive.AUTH_TIMEOUT_SECONDS", 60.0)
    return make_gateway(allow_anonymous=False, token="t")


@pytest.fixture
def store_driver(gateway: Gateway) -> StoreDriver:
    store_driver = StoreDriver(gateway.store, "")
    for name in ("ses_1", "ses_2"):
        store_driver.session(name)
        store_driver.submit(name, f"run_{name[-1]}")
    return store_driver


def start_attempt(store_driver: StoreDriver, name: str = "ses_1", token: str | None = None) -> str:
    """Start an attempt and return its run key."""
    return run_key(fence_of(store_driver.start(name, token)))


def refused_sub(wanted: str) -> bytes:
    return b"-ERR 'Permissions Violation for Subscription to \"%b\"'" % wanted.encode()


def test_an_agent_makes_mailboxes_sends_reads_shares_and_deletes(gateway: Gateway, store_driver: StoreDriver) -> None:
    agent = gateway.line(auth_token=start_attempt(store_driver), headers=True)
    box = agent.ask("$mq9.AI.MAILBOX.CREATE", {"ttl": 60})["mail_id"]
    assert agent.ask(subject(box), b"one") == {"msg_id": "1"}
    agent.say(b"SUB %b 1\r\n" % subject(box).encode())
    assert agent.message().payload == b"one"
    member = gateway.line(**{"user": "agent", "pass": start_attempt(store_driver, "ses_2")}, headers=True)
    member.say(b"SUB %b g 1\r\n" % subject(box).encode())
    assert member.message().number == 1
    assert member.ask(f"$mq9.AI.MAILBOX.DELETE.{box}.1") == {"deleted": True}
    [mailbox] = gateway.store.mailboxes.list_mailboxes(DEFAULT_WORKSPACE, public=False).items
    assert mailbox.address == box
    assert agent.ask("$mq9.AI.MAILBOX.LIST." + box)["messages"] == []


def test_run_key_can_send_to_but_not_read_other_session(gateway: Gateway, store_driver: StoreDriver) -> None:
    agent = gateway.line(auth_token=start_attempt(store_driver))
    assert agent.ask(subject("ses_2"), b"hello") == {"msg_id": "1"}
    [sent] = gateway.store.agent_messages.list_agent_messages(MessageFilter(session_id=SessionId("ses_2"))).items
    assert (sent.sender.by, sent.sender.session_id, sent.sender.run_id) == ("run:run_1", "ses_1", "run_1")
    for requested in ("MAILBOX.LIST.ses_2", "MSG.QUERY.ses_2", "MSG.FETCH.ses_2", "MAILBOX.DELETE.ses_2.1"):
        assert agent.ask(f"$mq9.AI.{requested}")["code"] == 404, requested
    for wanted in (subject("ses_2"), subject("ses_2", ".*")):
        agent.say(b"SUB %b 7\r\n" % wanted.encode())
        assert agent.line() == refused_sub(wanted)
    assert agent.ask(subject("ses_1"), b"to myself") == {"msg_id": "1"}
    assert [each["msg_id"] for each in agent.ask("$mq9.AI.MAILBOX.LIST.ses_1")["messages"]] == ["1"]


def test_reply_to_other_session_is_attributed_to_run(gateway: Gateway, store_driver: StoreDriver) -> None:
    agent = gateway.line(auth_token=start_attempt(store_driver))
    agent.say(b"PUB $mq9.AI.MAILBOX.CREATE %b 2\r\n{}\r\n" % subject("ses_2").encode())
    agent.settle()
    sent = eventually(
        lambda: gateway.store.agent_messages.list_agent_messages(MessageFilter(session_id=SessionId("ses_2"))).items
    )
    assert [(each.sender.by, each.sender.session_id, each.sender.run_id) for each in sent] == [
        ("run:run_1", "ses_1", "run_1")
    ]


def test_client_dropped_during_auth_is_not_retained(monkeypatch, gateway: Gateway, store_driver: StoreDriver) -> None:
    """State recorded while the connection is slowly closing would leak."""
    hub = gateway.hub
    assert hub is not None
    requested, resumed = threading.Event(), threading.Event()
    known = type(hub.auth).authenticate_key

    def slowly(auth: Any, options: Any) -> Any:
        requested.set()
        assert resumed.wait(20)
        return known(auth, options)

    monkeypatch.setattr(type(hub.auth), "authenticate_key", slowly)
    line = gateway.dial()
    line.info()
    line.say(b'CONNECT {"auth_token": "%b"}\r\nPING\r\n' % start_attempt(store_driver).encode())
    assert requested.wait(20)
    [client] = hub.connections
    assert client.authenticating

    def end() -> None:
        client._transport = cast(Any, Held(client._transport))
        client.close("refused", "Authentication Timeout")

    hub.loop.call_soon_threadsafe(end)
    assert line.line() == b"-ERR 'Authentication Timeout'"
    resumed.set()
    eventually(lambda: not client._tasks, description="the key is checked")
    assert not hub.watchlist.keyed and client.identity is None
    cast(Any, client._transport).held.abort()


class Held:
    """Transport that closes late because data is pending."""

    def __init__(self, held: Any) -> None:
        self.held = held

    def close(self) -> None:
        pass

    def __getattr__(self, name: str) -> Any:
        return getattr(self.held, name)


def test_run_key_cannot_subscribe_to_broad_wildcards(gateway: Gateway, store_driver: StoreDriver) -> None:
    agent, other = gateway.line(auth_token=start_attempt(store_driver)), gateway.line(auth_token="t")
    for wanted in (">", "*", "_INBOX.>", "_INBOX.*", "*.secrets"):
        agent.say(b"SUB %b 7\r\n" % wanted.encode())
        assert agent.line() == refused_sub(wanted)
    agent.say(b"SUB _INBOX.mine.* 1\r\nSUB tools 2\r\nSUB team.builds.> 3\r\n")
    agent.settle()
    other.say(
        b"PUB tools 1\r\na\r\nPUB team.builds.x 1\r\nb\r\nPUB _INBOX.mine.1 1\r\nc\r\nPUB _INBOX.theirs.1 1\r\nd\r\n"
    )
    assert [each.payload for each in agent.messages(3)] == [b"a", b"b", b"c"]
    agent.settle()


def test_attempt_end_closes_only_its_connections(gateway: Gateway, store_driver: StoreDriver) -> None:
    started = store_driver.start("ses_1", "first")
    first = run_key(fence_of(started))
    agent, second = gateway.line(auth_token=first), gateway.line(auth_token=first)
    stays, plain = gateway.line(auth_token=start_attempt(store_driver, "ses_2")), gateway.line(auth_token="t")
    store_driver.store.attempts.release([fence_of(started)])
    for line in (agent, second):
        assert line.line() == REVOKED
        assert line.at_end()
    late = gateway.dial()
    late.info()
    late.say(b'CONNECT {"auth_token": "%b"}\r\nPING\r\n' % first.encode())
    assert late.line() == b"-ERR 'Authorization Violation'"
    again = store_driver.start("ses_1", "second")
    reconnected = gateway.line(auth_token=run_key(fence_of(again)))
    store_driver.settle(again, RunStatus.FAILED)
    assert reconnected.line() == REVOKED
    for line in (stays, plain):
        line.settle()


@pytest.mark.parametrize("wrong", ["mac", "attempt", "run", "short", "long", "letters"])
def test_invalid_run_key_is_rejected(gateway: Gateway, store_driver: StoreDriver, wrong: str) -> None:
    good = start_attempt(store_driver)
    bad = {
        "mac": good[:-1] + ("0" if good[-1] != "0" else "1"),
        "attempt": good.replace(".1.", ".2."),
        "run": good.replace("run_1", "run_2"),
        "short": run_keys.PREFIX,
        "long": good + "0" * 300,
        "letters": run_keys.PREFIX + "é.1.x",
    }[wrong]
    line = gateway.dial()
    line.info()
    line.say(b"CONNECT " + json.dumps({"auth_token": bad}).encode() + b"\r\nPING\r\n")
    assert line.line() == b"-ERR 'Authorization Violation'"
    assert line.at_end()


def test_connections_per_run_are_limited(
    gateway: Gateway, store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "MAX_CONNECTIONS_PER_RUN", 2)
    key, other = start_attempt(store_driver), start_attempt(store_driver, "ses_2")
    lines = [gateway.line(auth_token=key) for _ in range(2)]
    more = gateway.dial()
    more.info()
    more.say(b'CONNECT {"auth_token": "%b"}\r\n' % key.encode())
    assert more.line() == b"-ERR 'maximum connections exceeded'"
    gateway.line(auth_token=other)
    for line in lines:
        line.settle()


def test_keys_are_revalidated_in_batches(
    gateway: Gateway, store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Revalidation takes two statements for any number of keys."""
    secrets = [
        api_keys.create(
            gateway.store.access, gateway.ids, name=f"k{n}", workspace_id=DEFAULT_WORKSPACE, scopes={Scope.RUN}
        ).secret  # type: ignore[arg-type]
        for n in range(3)
    ]
    runs = [start_attempt(store_driver), start_attempt(store_driver, "ses_2")]
    requested: list[Any] = []

    class Counted:
        def __getattr__(self, name: str) -> Any:
            return intercept(gateway.store, name, self._count)

        def _count(self, name: str, method: Any) -> Any:
            requested.append(name)
            return method

    assert gateway.hub is not None
    access = replace(gateway.hub.auth, store=Counted())
    assert access.find_revoked({*secrets, *runs, "oahk_none", "oahr.none.1.x"}) == {"oahk_none", "oahr.none.1.x"}
    assert sorted(requested) == ["get_active_fences", "get_keys_by_digest"]
    monkeypatch.setattr("oah.gateway.auth.KEY_BATCH_SIZE", 2)
    assert access.find_revoked({*secrets, *runs, "oahk_none"}) == {"oahk_none"}
    assert access.find_revoked([]) == set()
