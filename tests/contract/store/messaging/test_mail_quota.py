"""Test the per-workspace mailbox quota under expiry, deletion and concurrency."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.ids import WorkspaceId
from oah.errors import LimitReached
from oah.ports.store.store import Store
from tests.support.harnesses.mail_driver import MINUTE, SECOND, MailDriver
from tests.support.harnesses.store_driver import StoreDriver


def fits(mail: MailDriver, address: str, *, quota: int, store: Store | None = None, **more: object) -> bool:
    """Try to create a mailbox and return whether it was created."""
    try:
        return (store or mail.store).mailboxes.create_mailbox(mail.new_box(address, **more), limit=quota).new  # type: ignore[arg-type]
    except LimitReached:
        return False


def counted(mail: MailDriver) -> int:
    return int(mail.behind.query("SELECT mailboxes FROM mailbox_counters WHERE workspace_id = 'default'")[0][0])


def test_expired_mailboxes_do_not_use_quota(mail: MailDriver) -> None:
    assert all(fits(mail, name, quota=3, ttl=ttl) for name, ttl in (("a", MINUTE), ("b", MINUTE), ("c", None)))
    assert not fits(mail, "d", quota=3)
    mail.pass_time(2 * MINUTE)
    assert fits(mail, "d", quota=3)
    mail.audit()
    mail.store.message_expiry.sweep_mailboxes()
    mail.audit()
    assert fits(mail, "e", quota=3)
    assert not fits(mail, "f", quota=3)
    assert (counted(mail), mail.rows("mailboxes")) == (3, 3)


def test_a_name_that_is_taken_again_counts_once(mail: MailDriver) -> None:
    assert all(fits(mail, name, quota=2, ttl=MINUTE) for name in ("a", "b"))
    for _ in range(3):
        mail.pass_time(2 * MINUTE)
        assert fits(mail, "a", quota=2, ttl=MINUTE)
        assert fits(mail, "b", quota=2, ttl=MINUTE)
        assert not fits(mail, "c", quota=2)
    assert not mail.store.mailboxes.create_mailbox(mail.new_box("a"), limit=2).new
    assert counted(mail) == 2


def test_delete_frees_quota_immediately(mail: MailDriver) -> None:
    for name in "abcdefgh":
        assert fits(mail, name, quota=1)
        assert not fits(mail, "x", quota=1)
        assert mail.store.mailboxes.delete_mailbox(DEFAULT_WORKSPACE, name)
        assert not mail.store.mailboxes.delete_mailbox(DEFAULT_WORKSPACE, name)
    assert counted(mail) == 0
    mail.pass_time(SECOND)
    mail.store.message_expiry.sweep_mailboxes()
    assert (counted(mail), mail.rows("mailboxes")) == (0, 0)


def test_lowered_quota_blocks_creates_until_usage_drops(mail: MailDriver) -> None:
    assert all(fits(mail, f"m{n}", quota=9, ttl=MINUTE if n < 6 else None) for n in range(9))
    assert not fits(mail, "x", quota=4)
    mail.pass_time(2 * MINUTE)
    assert fits(mail, "x", quota=4)
    assert not fits(mail, "y", quota=4)


def test_quota_excludes_sessions_and_other_workspaces(mail: MailDriver) -> None:
    session = StoreDriver(mail.store, mail.url).session("ses_1")
    mail.send("to an agent", to=session)
    other = WorkspaceId("ws_other")
    mail.store.access.create_workspace(other, "other", weight=1, max_active_runs=None, max_queued_runs=None)
    assert mail.store.mailboxes.create_mailbox(mail.new_box("theirs", workspace=other), limit=1).new
    assert fits(mail, "a", quota=1)
    assert not fits(mail, "b", quota=1)


@pytest.mark.parametrize("quota", [1, 5])
def test_concurrent_creates_fill_quota_exactly(mail: MailDriver, quota: int) -> None:
    """Part of the quota is occupied by expired mailboxes that have not been swept."""
    for n in range(quota - 1):
        assert fits(mail, f"old{n}", quota=quota, ttl=MINUTE)
    mail.pass_time(2 * MINUTE)
    stores = [open_store(mail.url) for _ in range(5)]
    with ThreadPoolExecutor(len(stores)) as pool:
        answers = list(
            pool.map(lambda n: fits(mail, f"new{n}", quota=quota, store=stores[n % 5], ttl=MINUTE), range(4 * quota))
        )
    assert answers.count(True) == quota
    for store in stores:
        store.close()


def test_concurrent_operations_keep_counter_exact(mail: MailDriver) -> None:
    """A small set of names forces contention on the same rows."""
    quota, names = 4, "abcdefg"
    stores = [open_store(mail.url) for _ in range(4)]

    def work(number: int) -> int:
        chance, made = random.Random(number), 0
        for _ in range(20):
            name = chance.choice(names)
            match chance.randrange(5):
                case 0:
                    stores[number].mailboxes.delete_mailbox(DEFAULT_WORKSPACE, name)
                case 1:
                    stores[number].message_expiry.sweep_mailboxes(limit=3)
                case 2:
                    mail.behind.query(f"UPDATE mailboxes SET expires_at = created_at WHERE address = '{name}'")
                case _:
                    made += fits(mail, name, quota=quota, store=stores[number], ttl=MINUTE)
        return made

    with ThreadPoolExecutor(len(stores)) as pool:
        assert sum(pool.map(work, range(len(stores)))) > quota
    mail.audit()
    assert len(mail.store.mailboxes.list_mailboxes(DEFAULT_WORKSPACE).items) <= quota
    mail.behind.query("UPDATE mailboxes SET expires_at = created_at")
    while mail.store.message_expiry.sweep_mailboxes().mailboxes:
        pass
    assert (counted(mail), mail.rows("mailboxes")) == (0, 0)
    for store in stores:
        store.close()
