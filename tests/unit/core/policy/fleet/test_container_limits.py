"""Which session a worker stops near its container's limits."""

import pytest

from oah.core.policy.fleet.container_limits import (
    Limited,
    Supply,
    choose_session_to_stop,
    describe_stop,
    may_be_kernel_kill,
)

MIB = 2**20
MEMORY, PROCESSES, DISK = Limited


@pytest.mark.parametrize(
    ("resource", "total", "reserve"),
    [
        (PROCESSES, 80, 10),
        (PROCESSES, 4096, 64),
        (MEMORY, 512 * MIB, 64 * MIB),
        (MEMORY, 2048 * MIB, 128 * MIB),
        (MEMORY, 6400 * MIB, 200 * MIB),
        (MEMORY, 65536 * MIB, 256 * MIB),
        (DISK, 200 * MIB, 50 * MIB),
        (DISK, 2048 * MIB, 128 * MIB),
        (DISK, 65536 * MIB, 512 * MIB),
    ],
)
def test_reserve_sets_both_thresholds(resource, total, reserve):
    supplies = [Supply(resource, free, total) for free in (reserve - 1, reserve, 2 * reserve - 1, 2 * reserve)]
    assert [each.is_exhausted for each in supplies] == [True, False, False, False]
    assert [each.is_short for each in supplies] == [True, True, True, False]


@pytest.mark.parametrize(
    ("free", "amounts", "stopped"),
    [(8, {}, None), (8, {"a": 4, "z": 1}, "a"), (8, {"a": 3}, None), (9, {"a": 60}, None)],
)
def test_largest_session_is_stopped_if_it_can_be_the_cause(free, amounts, stopped):
    assert choose_session_to_stop(Supply(PROCESSES, free, 72), amounts) == stopped


@pytest.mark.parametrize(
    ("supply", "used", "code", "numbers"),
    [
        (Supply(PROCESSES, 3, 1024), 900, "process_limit", ["1024", "900"]),
        (Supply(MEMORY, MIB, 2048 * MIB), 1900 * MIB, "memory_limit", ["2048", "1900"]),
        (Supply(DISK, 40 * MIB, 2048 * MIB), 700 * MIB, "disk_limit", ["40", "700"]),
    ],
)
def test_error_names_the_limit_and_the_use(supply, used, code, numbers):
    error = describe_stop(supply, used)
    assert (error.code, [word for word in error.message.split() if word.isdigit()]) == (code, numbers)


@pytest.mark.parametrize(
    ("code", "status", "expected"),
    [("agent_killed", None, True), ("exit_nonzero", 137, True), ("exit_nonzero", 1, False)],
)
def test_only_a_death_can_be_the_kernels_kill(code, status, expected):
    assert may_be_kernel_kill(code, status) is expected
