"""Test which hosts a worker lets a session reach, with a real store."""

from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
from sqlalchemy import update

from oah.adapters.sql.schema.runs import sessions
from oah.adapters.sql.store import open_store
from oah.api.schemas.options import session_option_fields
from oah.core.model.providers.provider_rules import ProviderKind
from oah.core.model.storage.home import HomeRules
from oah.core.parsing.secret_mask import RUN_KEY_MASK
from oah.core.policy.access.admission import AdmissionRules
from oah.core.specs.session import SessionSpec
from oah.errors import AgentError, Forbidden, Unavailable
from oah.services.runs.children import ChildRunRules, load_parent_scope
from oah.services.runs.fork import ForkSession
from oah.worker.execution.access import Access
from oah.worker.execution.network_access import NetworkAccess
from oah.worker.execution.provider_access import ProxiedEnvironment
from oah.worker.rules import ProfileRules
from tests.support.harnesses.store_driver import StoreDriver, fence_of
from tests.support.harnesses.worker_components import build
from tests.support.mocks import worker_doubles
from tests.support.mocks.provider import RULES

API, PROVIDER = "localhost:8787", "provider.invalid:443"


@pytest.fixture
def site(sqlite_url):
    with closing(open_store(sqlite_url)) as store:
        driver = StoreDriver(store, sqlite_url)
        parts = {
            "profile": lambda _: ProfileRules(home=HomeRules(), provider=RULES),
            "api_url": lambda: f"http://{API}",
        }
        context = worker_doubles.context(store, None, has_private_networks=True, **parts)

        def begin(session, env=None, *, parent=None, context=context, **options):
            driver.session(session)
            with store._database.write() as connection:
                connection.execute(update(sessions).filter_by(id=session).values(options=options, parent_run_id=parent))
            driver.submit(session, session)
            started = driver.start(session)
            networks = build(NetworkAccess, context, lambda: None).restrict(
                started, ProxiedEnvironment(env or {}, RUN_KEY_MASK)
            )
            return Access(started.session, fence_of(started), networks=networks)

        yield SimpleNamespace(**locals())


def reach(network):
    return {f"{host}:{port}" for host, port in network.endpoints}


def test_only_a_list_gives_a_private_network(site):
    assert site.begin("free").network is None
    assert reach(site.begin("empty", allowed_hosts=[]).network) == {API, PROVIDER}
    assert reach(site.begin("own", {"BASE": "http://gw.test"}, allowed_hosts=[]).network) == {API, "gw.test:80"}
    with pytest.raises(AgentError) as refused:
        site.begin("landlock", context=replace(site.context, has_private_networks=False), allowed_hosts=[])
    assert refused.value.code == "hosts_unenforceable"


def test_workspace_list_narrows_older_sessions_and_their_provider(site):
    site.store.access.update_workspace("default", {"allowed_hosts": ["a.test:443", "b.test:443"]}, by="test")
    assert reach(site.begin("none").network) == {API, PROVIDER, "a.test:443", "b.test:443"}
    assert reach(site.begin("wide", allowed_hosts=["a.test", "c.test"]).network) == {API, PROVIDER, "a.test:443"}
    assert PROVIDER not in reach(site.begin("listed", {"BASE": "https://a.test/v1"}).network)
    with pytest.raises(AgentError) as refused:
        site.begin("other", {"BASE": "https://c.test"})
    assert refused.value.code == "hosts_forbidden"


def test_cloud_resource_is_reachable_but_does_not_widen_a_workspaces_list(site):
    cloud = ProviderKind(name="cloud", selector="USE", endpoint="URL", default_url="https://{RESOURCE}.cloud.test")
    rules = ProfileRules(home=HomeRules(), provider=replace(RULES, kinds=(cloud,)))
    context = replace(site.context, profile=lambda _: rules)
    env = {"USE": "1", "RESOURCE": "own"}
    assert reach(site.begin("own", env, context=context, allowed_hosts=[]).network) == {API, "own.cloud.test:443"}
    site.store.access.update_workspace("default", {"allowed_hosts": []}, by="test")
    with pytest.raises(AgentError, match="not in the allowed_hosts"):
        site.begin("listed", env, context=context)


def test_database_outage_after_the_start_stops_only_a_run_under_a_list(site, monkeypatch):
    def fail(workspace):
        raise Unavailable("no database")

    site.begin("earlier")
    monkeypatch.setattr(site.store.access, "get_workspace", fail)
    assert site.begin("free").network is None
    site.store.access.update_workspace("default", {"allowed_hosts": []}, by="test")
    with pytest.raises(Unavailable):
        site.begin("listed")


def test_descendants_and_their_setup_stay_within_the_parents_lists(site):
    repository = {"url": "https://git.test/a.git", "setup_hosts": ["b.test:443"]}
    parent = site.begin("a", allowed_hosts=["a.test:443"], repository=repository)
    site.begin("b", parent="a")
    child = site.begin("c", parent="b", repository={**repository, "setup_hosts": ["b.test", "c.test"]})
    for each in (parent, child):
        assert reach(each.network) == {API, PROVIDER, "a.test:443"}
        assert reach(each.setup_network) - reach(each.network) == {"b.test:443"}
        assert each.networks.setup_hosts == ("a.test:443", "b.test:443")


def test_agent_can_only_narrow_the_lists_of_a_child_session(site):
    repository = {"url": "https://git.test/a.git", "setup_hosts": ["b.test"]}
    parent = site.begin("a", allowed_hosts=["a.test"], repository=repository)
    scope = load_parent_scope(site.store, parent.fence, ChildRunRules())
    parts = {"clock": site.context.clock, "ids": site.context.ids, "agents": None, "rules": AdmissionRules()}

    def create(**fields):
        return scope.create_session(SessionSpec.parse(fields), None, **parts)[0]

    assert create(repository=repository, allowed_hosts=None).options["allowed_hosts"] == ["a.test"]
    for fields in ({"allowed_hosts": ["b.test"]}, {"repository": {**repository, "setup_hosts": ["c.test"]}}):
        with pytest.raises(Forbidden) as refused:
            create(**fields)
        assert refused.value.code == "hosts_forbidden"


def test_fork_of_a_child_session_does_not_allow_the_base_url_that_an_agent_chose(site):
    scope = load_parent_scope(site.store, site.begin("a", allowed_hosts=["a.test"]).fence, ChildRunRules())
    parts = {"clock": site.context.clock, "ids": site.context.ids, "agents": None, "rules": AdmissionRules()}
    child, _ = scope.create_session(SessionSpec.parse({"allowed_hosts": []}), None, **parts)
    ids = SimpleNamespace(new=lambda kind: "fork")
    fork, _ = ForkSession(
        sessions=site.store.sessions, runs=None, snapshots=None, uploads=None, ids=ids, limit=lambda each: each
    )(child, None, None)
    site.driver.submit(fork.id)
    started = site.driver.start(fork.id)
    env = ProxiedEnvironment({"BASE": "https://c.test"}, RUN_KEY_MASK)
    with pytest.raises(AgentError) as refused:
        build(NetworkAccess, site.context, lambda: None).restrict(started, env)
    assert refused.value.code == "hosts_forbidden"
    assert session_option_fields(fork.options) == {"allowed_hosts": []}
