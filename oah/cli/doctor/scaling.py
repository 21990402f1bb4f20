"""Turn scaling decisions into `oah doctor` findings."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta

from oah.cli.display.output import format_age
from oah.cli.doctor.findings import Finding, fail, ok, warn
from oah.core.policy.scaling import lost_pods, pod_start
lazy from oah.core import documents

_HINT = "oah controller decisions"
_START_HINT = "correct the pool's image, sidecars or resources, or the namespace's quota"
_MAXIMUM_HINT = "raise OAH_SCALE__MAXIMUM, or the pool's scaling.maximum in the Helm chart"

SLOW_DRAIN_THRESHOLD = timedelta(hours=1)
"""Drain duration that triggers a warning. By default, scale-down drains have no deadline."""


def check_scaling(
    pools: Sequence[documents.Pool], decisions: Sequence[documents.ScaleDecision], *, now: datetime | None = None
) -> Iterator[Finding]:
    """Check each pool's latest scaling decision. `decisions` must be ordered newest first."""
    ready = {pool["pool"]: int(pool.get("ready") or 0) for pool in pools}
    now = now or datetime.now(UTC)
    last: dict[str, documents.ScaleDecision] = {}
    for each in decisions:
        last.setdefault(str(each["pool"]), each)
    found = [
        finding
        for pool, decision in sorted(last.items())
        for finding in (*_check_losses(pool, decision, now), *_check_pool(pool, decision, ready.get(pool, 0), now))
    ]
    yield from found or [ok("scaling", f"{len(last)} pool(s) checked")]


def omit_removed_pools(
    pools: Sequence[documents.Pool], decisions: Sequence[documents.ScaleDecision], *, leader: str | None
) -> list[documents.ScaleDecision]:
    """Omit the decisions of pools that an upgrade has removed. `decisions` must be ordered newest first.

    The previous leader records a failure when such a pool's workload disappears. A new leader records each lasting
    failure to reach a workload again, so a pool without that second record is no longer scaled. Other failures are
    omitted only if the pool is unused.
    """
    in_use = {pool["pool"] for pool in pools}
    last = {each["pool"]: each for each in reversed(decisions)}
    removed = {
        pool
        for pool, decision in last.items()
        if leader
        and decision.get("outcome") == "failed"
        and decision.get("holder") != leader
        and (decision.get("reason") == "target" or pool not in in_use)
    }
    return [each for each in decisions if each["pool"] not in removed]


def is_scaled_to_zero(decisions: Sequence[documents.ScaleDecision]) -> bool:
    """Return whether the autoscaler has removed every worker of its pools. `decisions` must be ordered newest first."""
    last = {each["pool"]: each for each in reversed(decisions)}.values()
    return bool(last) and all(each.get("outcome") == "scaled" and each.get("desired") == 0 for each in last)


def _check_losses(pool: str, decision: documents.ScaleDecision, now: datetime) -> Iterator[Finding]:
    if losses := lost_pods.read_detail(decision.get("detail") or {}, now):
        names = ", ".join(each.name for each in losses.pods)
        yield warn("scaling", f"pool {pool} is scaled without the pods that take no runs: {names}", _HINT)


def _check_pool(pool: str, decision: documents.ScaleDecision, ready: int, now: datetime) -> Iterator[Finding]:
    detail, inputs = decision.get("detail") or {}, decision.get("inputs") or {}
    outcome, target = decision.get("outcome"), decision.get("target")
    new_workers = pod_start.read_detail(detail)
    if new_workers is not None and new_workers.can_start:
        yield ok("scaling", f"pool {pool}: a new worker is starting: {new_workers.reason}")
    if detail.get("code") == pod_start.CANNOT_START:
        yield fail("scaling", f"pool {pool}: new workers cannot start: {detail.get('error')}", _START_HINT)
    elif outcome == "failed":
        error = detail.get("error") or "the requested size was not applied"
        yield fail("scaling", f"pool {pool}: {target} failed {format_age(decision['at'], now=now)} ago: {error}", _HINT)
    since = [str(each["since"]) for each in (decision.get("going") or {}).values()]
    if since and now - datetime.fromisoformat(min(since)) > SLOW_DRAIN_THRESHOLD:
        names = ", ".join(sorted(decision["going"])[:5])
        yield warn(
            "scaling",
            f"pool {pool}: {names} draining for {format_age(min(since), now=now)}",
            "OAH_SCALE__DRAIN_SECONDS",
        )
    expected_slots, capacities = inputs.get("slots_per_unit"), inputs.get("capacities") or ()
    if target != "none" and any(each != expected_slots for each in capacities):
        message = (
            f"pool {pool}: workers have {', '.join(map(str, capacities))} slots, "
            f"but the controller expects {expected_slots}"
        )
        yield warn("scaling", message, "OAH_WORKER__SLOTS must be the same for controllers and workers")
    if ready and target != "none" and "maximum" in inputs and decision.get("desired") == inputs["maximum"]:
        yield warn("scaling", f"pool {pool} is at its maximum, and {ready} more slot(s) are needed", _MAXIMUM_HINT)
