"""A member's window keeps its handlers busy, and leaves the rest of the backlog to others."""

import heapq
import random

import pytest

from oah.core.policy.messaging import window
from oah.core.policy.messaging.window import FIRST_WINDOW, MIN_WINDOW, MemberWindow, Pace

TICK = 0.01


def simulate(arrivals, duration, *, is_concurrent, pace=None):
    """Feed one member, and return when it has finished and how many messages it held after each acknowledgement."""
    member = MemberWindow(pace or Pace())
    backlog = list(enumerate(arrivals))[::-1]
    running, held = [], []
    now = free_at = 0.0
    while running or backlog:
        now += TICK
        while running and running[0][0] <= now:
            member.acknowledge(heapq.heappop(running)[1], now)
            held.append(len(member.waiting))
        if member.is_stalled(now):
            member.open(now)
        while backlog and backlog[-1][1] <= now and member.room:
            seq, _ = backlog.pop()
            member.add(seq, now)
            free_at = (now if is_concurrent else max(now, free_at)) + duration()
            heapq.heappush(running, (free_at, seq))
    return now, held


@pytest.mark.parametrize(("seconds", "most"), [(0.05, 44), (1, 4), (3, 2)])
def test_sequential_member_holds_about_two_seconds_of_work(seconds, most):
    end, held = simulate([0] * 200, lambda: seconds, is_concurrent=False)
    assert max(held[50:]) <= most
    assert end == pytest.approx(200 * seconds, rel=0.01)


@pytest.mark.parametrize(
    ("arrivals", "shortest", "longest"),
    [
        pytest.param([0] * 200, 3, 3, id="backlog"),
        pytest.param([0] * 200, 30, 30, id="slow-handlers"),
        pytest.param([0] * 200, 1, 5, id="varying-handlers"),
        pytest.param(range(200), 30, 30, id="trickle"),
        pytest.param([0, 40, 80, *[120] * 200], 30, 30, id="burst-after-single-messages"),
    ],
)
def test_concurrent_member_takes_at_most_twice_as_long_as_without_a_window(arrivals, shortest, longest):
    chance = random.Random(1)
    end, _ = simulate(arrivals, lambda: chance.uniform(shortest, longest), is_concurrent=True)
    assert end <= max(arrivals) + 2 * longest + 10 * TICK


def fill(member, now):
    for _ in range(member.room):
        member.add(len(member.waiting), now)


def test_silence_doubles_a_full_window():
    member = MemberWindow(Pace())
    sizes = []
    for now in range(7):
        if member.is_stalled(now):
            member.open(now)
        fill(member, now)
        sizes.append(len(member.waiting) // FIRST_WINDOW)
    assert sizes == [1, 1, 2, 2, 4, 4, 8]


def test_silent_member_gets_one_more_message_while_others_work():
    member = MemberWindow(Pace(window=4, acknowledged_at=9))
    fill(member, 0)
    member.open(10)
    assert member.room == 1


def test_new_member_takes_over_its_groups_pace():
    pace = Pace()
    simulate([0] * 40, lambda: 5, is_concurrent=False, pace=pace)
    member = MemberWindow(pace)
    fill(member, 0)
    assert (len(member.waiting), member.is_stalled(9), member.is_stalled(11)) == (MIN_WINDOW, False, True)


def test_nothing_follows_a_suspect_until_it_is_acknowledged():
    member = MemberWindow(Pace())
    member.add(1, 0, is_suspect=True)
    assert member.room == 0
    member.acknowledge(1, 1)
    assert member.room > 0


def test_overtaken_messages_count_as_started():
    member = MemberWindow(Pace(window=4))
    fill(member, 0)
    member.acknowledge(1, 1)
    member.acknowledge(99, 1)
    assert (member.has_received(0), member.has_received(1), member.release(), member.has_received(0)) == (
        True,
        False,
        [2, 3],
        False,
    )


def test_memory_is_bounded_for_a_member_that_never_acknowledges(monkeypatch):
    monkeypatch.setattr(window, "MAX_TRACKED", 3)
    member = MemberWindow(Pace())
    for seq in range(5):
        member.add(seq, 0)
    assert member.release() == [2, 3, 4]


def test_deadline_starts_when_the_earlier_messages_are_answered():
    member = MemberWindow(Pace(window=4))
    fill(member, 0)
    member.acknowledge(1, 8)
    member.report_progress(2, 15)
    assert [list(member.take_overdue(now, 10)) for now in (17, 18, 24, 25, 34, 35)] == [[], [0], [], [2], [], [3]]


@pytest.mark.parametrize(("seq", "room"), [(0, 0), (1, window.MAX_WINDOW - 4)])
def test_progress_keeps_the_window_shut_unless_it_shows_concurrent_handlers(seq, room):
    member = MemberWindow(Pace(window=4))
    fill(member, 0)
    member.report_progress(seq, 5)
    assert (member.room, member.is_stalled(10)) == (room, False)
