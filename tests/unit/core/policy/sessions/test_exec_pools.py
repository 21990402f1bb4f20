"""Test which pools belong to `oah exec`."""

from oah.core.policy.sessions.exec_pools import RANDOM_BYTES, is_exec_pool, name_exec_pool


def test_only_a_generated_name_is_a_pool_of_exec():
    pool = name_exec_pool(bytes(range(RANDOM_BYTES)))
    assert [is_exec_pool(each) for each in (pool, "private-gpu", f"{pool}0", pool[:-1])] == [True, False, False, False]
