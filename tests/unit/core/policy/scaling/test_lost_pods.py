"""Which pods need a substitute, and how long their record holds."""

import json
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from oah.core.model.scaling.pods import Losses, LostPod, Obstacle, PodPlace
from oah.core.policy.scaling.lost_pods import find_lost, read_detail, write_detail
from oah.core.policy.scaling.scale_down import Member

MINUTE = timedelta(minutes=1)
NOW = datetime(2026, 1, 1, tzinfo=UTC)
LOSSES = Losses((LostPod("a", "node", "data-a", Obstacle.TERMINATING),), "oah", fill_maximum=False)


def find(obstacles, *, seconds=60, **facts):
    members = [Member(name=name, silent=timedelta(seconds=seconds)) for name in obstacles]
    places = {name: PodPlace(name, "node", "", each and Obstacle(each)) for name, each in obstacles.items()}
    facts = {"earlier": {}, "have_worked": (), "starting": (), "is_reliable": True} | facts
    return {each.name: each.cause for each in find_lost(members, places, patience=MINUTE, **facts)}


@pytest.mark.parametrize(
    ("obstacle", "facts", "cause"),
    [
        ("terminating", {}, "terminating"),
        ("terminating", {"seconds": 59}, None),
        ("node_silent", {"is_reliable": False}, "node_silent"),
        ("worker_silent", {}, "worker_silent"),
        ("worker_silent", {"is_reliable": False}, None),
        ("worker_silent", {"is_reliable": False, "earlier": {"a": Obstacle.WORKER_SILENT}}, "worker_silent"),
        ("volume_elsewhere", {}, "volume_elsewhere"),
        ("not_started", {}, None),
        ("not_started", {"have_worked": {"a"}}, "not_started"),
        ("not_started", {"seconds": 0, "earlier": {"a": Obstacle.LEAVING}}, "leaving"),
        ("not_started", {"earlier": {"a": Obstacle.LEAVING}}, "not_started"),
        ("not_started", {"earlier": {"a": Obstacle.BESIDE_SILENT}}, None),
        (None, {"have_worked": {"a"}, "earlier": {"a": Obstacle.LEAVING}}, None),
        (None, {"starting": {"a"}, "earlier": {"a": Obstacle.NODE_SILENT}}, "not_started"),
        (None, {"starting": {"a"}, "earlier": {"a": Obstacle.LEAVING}, "seconds": 0}, "leaving"),
        (None, {"starting": {"a"}, "have_worked": {"a"}}, None),
    ],
)
def test_silent_pod_is_lost_if_a_new_one_would_not_share_its_cause(obstacle, facts, cause):
    assert find({"a": obstacle}, **facts).get("a") == cause


@pytest.mark.parametrize(("obstacle", "count"), [("worker_silent", 2), ("terminating", 1)])
def test_only_one_new_pod_on_a_cut_off_node_is_lost(obstacle, count):
    assert len(find({"a": obstacle, "b": None, "c": None})) == count


@pytest.mark.parametrize(
    ("minutes", "is_rewritten", "read"), [(0.9, False, LOSSES), (1, True, LOSSES), (3, True, None)]
)
def test_record_is_refreshed_and_expires(minutes, is_rewritten, read):
    detail, later = write_detail({"size": 2}, LOSSES, NOW), NOW + minutes * MINUTE
    assert (write_detail(detail, LOSSES, later) != detail, read_detail(detail, later)) == (is_rewritten, read)
    assert write_detail(detail, None, later) == {"size": 2}


@pytest.mark.parametrize("stored", [None, [], {"pods": [{"name": "a"}]}])
def test_unreadable_record_names_no_pod(stored):
    assert read_detail({"lost": stored}, NOW) is None


@pytest.mark.parametrize("is_full", [False, True])
def test_record_is_stored_in_plain_json(is_full):
    losses = replace(LOSSES, fill_maximum=is_full)
    stored = json.loads(json.dumps(write_detail({}, losses, NOW)))
    assert stored["lost"]["pods"] == [{"name": "a", "node": "node", "claim": "data-a", "cause": "terminating"}]
    assert (set(stored["lost"]), read_detail(stored, NOW)) == ({"pods", "namespace", "fill_maximum", "seen_at"}, losses)


def find_among(members, **obstacles):
    places = {name: PodPlace(name, "node", f"data-{name}", obstacle) for name, obstacle in obstacles.items()}
    return find_lost(members, places, earlier={}, have_worked=(), starting=(), patience=MINUTE, is_reliable=True)


@pytest.mark.parametrize("obstacle", [None, Obstacle.TERMINATING])
@pytest.mark.parametrize("is_unschedulable", [False, True])
@pytest.mark.parametrize("idle", [False, True])
def test_reporting_pod_is_lost_only_while_it_finishes_runs_before_its_end(obstacle, is_unschedulable, idle):
    member = SimpleNamespace(
        name="a", removal=None, report=object(), silent=timedelta(0), is_unschedulable=is_unschedulable, idle=idle
    )
    is_leaving = obstacle is not None and is_unschedulable and not idle
    assert find_among([member], a=obstacle) == [LostPod("a", "node", "data-a", Obstacle.LEAVING)] * is_leaving


def test_new_pod_is_lost_beside_a_cut_off_one_but_a_removed_or_unknown_pod_is_not():
    members = [Member(name=name, silent=MINUTE) for name in ("new", "cut", "removed", "unknown")]
    members[2] = replace(members[2], removal=object())
    found = find_among(members, new=None, cut=Obstacle.WORKER_SILENT, removed=Obstacle.TERMINATING)
    assert [(each.name, each.cause) for each in found] == [("cut", "worker_silent"), ("new", "beside_silent")]
