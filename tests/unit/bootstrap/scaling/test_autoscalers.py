"""Tests for deriving scaling rules and targets from settings."""

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from pydantic import ValidationError

from oah.adapters.processes.target import ProcessTarget
from oah.bootstrap.scaling.autoscalers import build_scale_rules, build_scale_target, resolve_scaled_pools
from oah.core.model.fleet.drain import AtDeadline, DrainOptions
from oah.errors import InvalidRequest
from oah.settings import PoolScaleSettings, Settings

SAME = PoolScaleSettings()


@pytest.fixture(autouse=True)
def _alone(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)


def test_unit_capacity_defaults_to_worker_slots() -> None:
    rules = build_scale_rules(Settings(worker={"slots": 4}), "default", SAME)
    assert (rules.scaling.per_unit, rules.scaling.slots_per_unit) == (4, 4)
    rules = build_scale_rules(Settings(worker={"slots": 4}, scale={"per_worker": 2}), "default", SAME)
    assert (rules.scaling.per_unit, rules.scaling.slots_per_unit) == (2, 4)
    rules = build_scale_rules(Settings(worker={"slots": 4}), "gpu", PoolScaleSettings(slots=1))
    assert (rules.scaling.per_unit, rules.scaling.slots_per_unit) == (1, 1)
    assert (rules.scaling.minimum, rules.scaling.maximum, rules.scaling.target_wait) == (1, 10, None)


def test_scale_down_drain_is_unbounded_by_default() -> None:
    assert build_scale_rules(Settings(scale={"drain_then": "fail"}), "p", SAME).drain == DrainOptions(
        then=AtDeadline.WAIT
    )
    bounded = build_scale_rules(Settings(scale={"drain_seconds": 60, "drain_then": "requeue"}), "p", SAME).drain
    assert bounded == DrainOptions(timedelta(minutes=1), AtDeadline.REQUEUE)


def test_pool_settings_override_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OAH_SCALE__POOLS", '{"gpu": {"maximum": 3, "target_wait_seconds": 5}, "cpu": {}}')
    settings = Settings(scale={"pools": {"gpu": {"maximum": 3, "target_wait_seconds": 5}, "cpu": {}}})
    pools = resolve_scaled_pools(settings)
    assert list(pools) == ["gpu", "cpu"]
    gpu, cpu = (build_scale_rules(settings, name, own) for name, own in pools.items())
    assert (gpu.pool, gpu.scaling.maximum, gpu.scaling.target_wait) == ("gpu", 3, timedelta(seconds=5))
    assert (cpu.scaling.maximum, cpu.scaling.target_wait) == (10, None)
    assert list(Settings().scale.pools) == ["gpu", "cpu"]


def test_minimum_above_maximum_is_rejected() -> None:
    with pytest.raises(ValidationError, match=r"pool default: the minimum \(3\) is greater than the maximum \(2\)"):
        Settings(scale={"minimum": 3, "maximum": 2})
    with pytest.raises(ValidationError, match="pool gpu: the minimum"):
        Settings(scale={"pools": {"gpu": {"minimum": 11}}})


@pytest.mark.parametrize(
    "fields", [{"worker": {"pool": "a b"}}, {"scale": {"pool": ""}}, {"scale": {"pools": {"A": {}}}}]
)
def test_invalid_pool_name_is_rejected(fields: dict[str, Any]) -> None:
    with pytest.raises(ValidationError, match=r"invalid pool name .* lowercase letters"):
        Settings(**fields)


def test_target_is_selected_from_settings(tmp_path: Path) -> None:
    assert build_scale_target(Settings(), "default", SAME) is None
    assert isinstance(build_scale_target(Settings(scale={"target": "processes"}), "default", SAME), ProcessTarget)
    with pytest.raises(InvalidRequest, match="specify the workload"):
        build_scale_target(
            Settings(scale={"target": "kubernetes"}, kubernetes={"api_url": "http://127.0.0.1:1"}), "default", SAME
        )


def test_kubernetes_pools_require_distinct_workloads() -> None:
    with pytest.raises(InvalidRequest, match="each pool needs its own workload"):
        resolve_scaled_pools(Settings(scale={"target": "kubernetes", "pools": {"a": {"workload": "w"}, "b": {}}}))
    both = {"a": {"workload": "w"}, "b": {"selector": "app=b"}}
    assert len(resolve_scaled_pools(Settings(scale={"target": "kubernetes", "pools": both}))) == 2
    with pytest.raises(InvalidRequest, match="two pools cannot share one workload"):
        resolve_scaled_pools(
            Settings(scale={"target": "kubernetes", "pools": {"a": {"workload": "w"}, "b": {"workload": "w"}}})
        )


def test_duplicate_workload_is_found_through_the_default_kind() -> None:
    pools = {"a": {"workload": "w", "kind": "Deployment"}, "b": {"workload": "w"}}
    with pytest.raises(InvalidRequest, match="two pools cannot share one workload"):
        resolve_scaled_pools(
            Settings(scale={"target": "kubernetes", "pools": pools}, kubernetes={"kind": "Deployment"})
        )
