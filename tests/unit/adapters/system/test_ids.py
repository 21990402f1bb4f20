"""Test the generation of IDs and random values."""

import itertools
import re
import threading

from oah.adapters.system.ids import SystemIds
from oah.ports.clock import Ids


def test_ids_are_prefixed_sortable_and_of_one_length() -> None:
    ids: Ids = SystemIds()
    made = [ids.new("run") for _ in range(2000)]
    assert made == sorted(made)
    assert len(set(made)) == len(made)
    assert all(re.fullmatch(r"run_[0-9abcdefghjkmnpqrstvwxyz]{26}", one) for one in made)
    assert ids.new("ses").startswith("ses_")


def test_ids_keep_their_order_when_the_clock_steps_back() -> None:
    ticks = itertools.chain([1000, 1001, 500, 500, 1001, 1002])
    ids = SystemIds(milliseconds=lambda: next(ticks))
    made = [ids.new("run") for _ in range(6)]
    assert made == sorted(made) and len(set(made)) == 6


def test_ids_of_processes_sort_by_the_millisecond() -> None:
    early, late = SystemIds(milliseconds=lambda: 5), SystemIds(milliseconds=lambda: 6)
    assert all(early.new("run") < late.new("run") for _ in range(100))


def test_ids_of_threads_are_distinct() -> None:
    ids, made = SystemIds(), []

    def work() -> None:
        made.extend(ids.new("run") for _ in range(500))

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(set(made)) == 2000


def test_nonces_are_unique_and_random_values_in_range() -> None:
    ids = SystemIds()
    nonces = {ids.nonce() for _ in range(100)}
    assert len(nonces) == 100
    assert all(re.fullmatch(r"[0-9a-f]{32}", nonce) for nonce in nonces)
    throws = [ids.random_fraction() for _ in range(200)]
    assert all(0 <= throw < 1 for throw in throws) and max(throws) - min(throws) > 0.5
