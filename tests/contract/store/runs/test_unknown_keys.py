"""The statements of an attempt keep the keys that a later release has added to its documents."""

import json

import pytest

from oah.core.model.providers.usage import Usage
from oah.core.model.repositories.repository import Checkout
from oah.core.model.runs.report import RunReport
from oah.core.model.runs.run import Outcome, RunStatus
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.ports.store.protocol import Settlement
from tests.support.harnesses.store_driver import fence_of

HOME = SessionHome(mode=HomeMode.LOCAL, host="h", place="p", cwd="/w")
STORED = {
    "sessions.home": {**HOME.to_dict(), "branch": "old"},
    "sessions.usage": {},
    "sessions.checkout": {"base_commit": "old"},
    "runs.report": {"model": "old"},
}


@pytest.mark.parametrize("usage", [Usage(), Usage(input_tokens=1)])
def test_attempt_replaces_only_the_keys_that_it_knows(store, store_driver, usage):
    store_driver.submit()
    fence = fence_of(store_driver.start())
    for name, document in STORED.items():
        table, column = name.split(".")
        store_driver.behind.query(f"UPDATE {table} SET {column} = ?", json.dumps({**document, "later": 1}))
    store.repositories.record_checkout(fence, Checkout(base_commit="new"))
    outcome = Outcome(RunStatus.COMPLETED, home=HOME, report=RunReport(model="new", usage=usage))
    assert store.attempts.settle([Settlement(fence, outcome)])[0].applied
    for name in STORED:
        table, column = name.split(".")
        [[text]] = store_driver.behind.query(f"SELECT CAST({column} AS TEXT) FROM {table}")
        assert (json.loads(text)["later"], "old" in json.loads(text).values()) == (1, False), name
