"""A child session does not load a checkout's configuration that its parent ignores."""

from contextlib import closing
from datetime import UTC, datetime

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.dispatch.lane import Lane
from oah.core.model.forges.labels import REPOSITORY_LABEL
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.access.admission import AdmissionRules
from oah.core.specs.session import SessionSpec
from oah.errors import RequestError
from oah.services.runs.children import ChildRunRules, load_parent_scope
from tests.support.harnesses.store_driver import StoreDriver, fence_of
from tests.support.mocks import worker_doubles
from tests.support.mocks.provider import RULES

SHOP = {"name": "shop", "url": "https://git.test/shop.git"}
AGENTS = AdmissionRules(
    agent_options={"coder": frozenset({"project_config"}), "plain": frozenset(), "shell": frozenset()},
    providers={"coder": RULES, "plain": RULES},
)


@pytest.mark.parametrize(
    ("agent", "parent", "is_watched", "child", "outcome"),
    [
        ("coder", "checkout", False, {}, None),
        ("coder", "none", False, {"cwd": "/work"}, "none"),
        ("coder", "none", False, {"repository": "shop"}, "none"),
        ("coder", "trusted_branch", True, {"repository": "shop"}, "trusted_branch"),
        ("coder", "trusted_branch", True, {"cwd": "/work"}, "none"),
        ("coder", "trusted_branch", True, {"project_config": "none"}, "none"),
        ("coder", "trusted_branch", True, {"project_config": "checkout"}, "child_permissions"),
        ("shell", "trusted_branch", True, {}, "none"),
        ("plain", "trusted_branch", True, {}, None),
        ("plain", "trusted_branch", False, {}, "option_unsupported"),
    ],
)
def test_child_inherits_its_parents_source(sqlite_url, agent, parent, is_watched, child, outcome):
    with closing(open_store(sqlite_url)) as store:
        driver, context = StoreDriver(store, sqlite_url), worker_doubles.context(store, None)
        store.repositories.put_repository("default", "shop", {"url": SHOP["url"]}, by="test")
        fields = {
            "options": {"project_config": parent, "repository": SHOP},
            "labels": {REPOSITORY_LABEL: "shop"} if is_watched else {},
        }
        lane, now = Lane("default", agent), datetime.now(UTC)
        store.sessions.create_session(Session("s1", "default", lane, SessionState.OPEN, now, **fields))
        driver.submit()
        scope = load_parent_scope(store, fence_of(driver.start("s1")), ChildRunRules())
        parts = {"clock": context.clock, "ids": context.ids, "agents": None, "rules": AGENTS}
        try:
            found = scope.create_session(SessionSpec.parse(child), None, **parts)[0].options.get("project_config")
        except RequestError as error:
            found = error.code
    assert found == outcome
