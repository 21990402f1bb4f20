"""Test the replacement of a session's home outside an attempt."""

from dataclasses import replace

from oah.core.model.storage.home import HomeMode, SessionHome
from tests.support.harnesses.store_driver import StoreDriver, fence_of

UNSAVED = SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", unsaved=True)
SAVED = replace(UNSAVED, unsaved=False, generation=1)


def test_home_is_replaced_only_while_it_is_unchanged_and_has_no_owner(store, store_url):
    driver = StoreDriver(store, store_url)
    session = driver.session("s1")
    driver.submit(session)
    fence = fence_of(driver.start(session))
    store.conversations.record_files(fence, UNSAVED, ())
    assert not store.conversations.replace_idle_home(session, UNSAVED, SAVED)
    assert not store.conversations.replace_idle_home(session, UNSAVED, SAVED, parked=fence.token)
    store.attempts.release([fence])
    assert [store.conversations.replace_idle_home(session, UNSAVED, SAVED) for _ in range(2)] == [True, False]
    assert store.sessions.get_session(session, None).home == SAVED
