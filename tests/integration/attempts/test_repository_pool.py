"""A repository chooses the pool of its sessions, whose toolchain fills their homes with packages."""

import pytest

from oah.errors import Forbidden, InvalidRequest


def test_repositorys_pool_ranks_between_the_requests_and_the_workspaces(site):
    def pool_of(**fields):
        return site.client.create_session("shell", **fields)["pool"]

    site.client.set_repository("shop", **site.repository(pool="java"))
    site.client.set_repository("plain", **site.repository())
    site.client.update_workspace("default", defaults={"pool": "team", "repository": "shop"})
    assert [pool_of(), pool_of(repository="shop")] == ["java", "java"]
    assert [pool_of(repository="shop", pool="gpu"), pool_of(repository="plain")] == ["gpu", "team"]


def test_repository_cannot_choose_a_reserved_or_malformed_pool(site):
    site.client.set_repository("shop", **site.repository(pool="java"))
    site.client.reserve_pool("java", [site.client.create_workspace("other")["id"]])
    with pytest.raises(Forbidden, match="reserved"):
        site.client.create_session("shell", repository="shop")
    with pytest.raises(Forbidden, match="reserved"):
        site.client.set_repository("second", **site.repository(pool="java"))
    with pytest.raises(InvalidRequest, match="name of a pool"):
        site.client.set_repository("third", **site.repository(pool="Java 17"))


@pytest.mark.parametrize("cache", [".m2/repository", ".m2/wrapper", ".gradle/jdks"])
def test_package_cache_beyond_the_homes_limit_does_not_prevent_a_save(site, cache):
    site.start_worker(settings={"limits": {"home_bytes": 2**20}})
    site.agent.will(
        lambda turn: turn.call_tool(f"cd {turn.spec.home}; mkdir -p {cache}; head -c 2M /dev/zero > {cache}/a.jar")
    )
    site.run()
    assert site.store.sessions.get_session(site.session, None).home.is_saved
