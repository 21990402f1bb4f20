"""Check pod deletion predictions against a model of the ReplicaSet controller."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.kubernetes.pods import MIN_DELETION_COST, find_pods_at_risk, parse_workload_pods

COST = "controller.kubernetes.io/pod-deletion-cost"


@st.composite
def documents(draw: st.DrawFn) -> list[dict[str, Any]]:
    return [
        {
            "metadata": {
                "name": f"w-7c9f-{number}",
                "annotations": draw(
                    st.sampled_from([{}, {COST: "-5"}, {COST: "7"}, {COST: MIN_DELETION_COST}, {COST: "x"}])
                ),
                "ownerReferences": [{"kind": "ReplicaSet", "name": "w-7c9f", "controller": True}],
            },
            "spec": draw(st.sampled_from([{}, {"nodeName": "n"}, {"nodeName": "n"}])),
            "status": {
                "phase": draw(st.sampled_from(["Pending", "Running", "Running", "Unknown"])),
                "conditions": [{"type": "Ready", "status": draw(st.sampled_from(["True", "True", "False"]))}],
            },
        }
        for number in range(draw(st.integers(1, 7)))
    ]


def pods_deleted_by_controller(found: list[dict[str, Any]], keep: int, chance: list[int]) -> set[str]:
    """Return the pods that Kubernetes' ActivePodsWithRanks deletes. Ties after deletion cost are random."""

    def order(pair: tuple[dict[str, Any], int]) -> tuple[Any, ...]:
        pod, luck = pair
        cost = (pod["metadata"]["annotations"] or {}).get(COST, "0")
        phase = {"Pending": 0, "Unknown": 1, "Running": 2}[pod["status"]["phase"]]
        ready = pod["status"]["conditions"][0]["status"] == "True"
        return "nodeName" in pod["spec"], phase, ready, int(cost) if cost != "x" else 0, luck

    ordered = sorted(zip(found, chance, strict=True), key=order)
    return {pod["metadata"]["name"] for pod, _ in ordered[: max(len(found) - keep, 0)]}


@given(st.data())
def test_prediction_covers_every_deleted_pod(data: st.DataObject) -> None:
    found = data.draw(documents())
    names = [each["metadata"]["name"] for each in found]
    victims = frozenset(data.draw(st.sets(st.sampled_from(names))))
    keep = data.draw(st.integers(0, len(found) + 1))
    pods = parse_workload_pods(found, kind="Deployment", name="w")
    in_danger = {pod.name for pod in find_pods_at_risk(pods, keep=keep, victims=victims)}
    for each in found:
        if each["metadata"]["name"] in victims:
            each["metadata"]["annotations"] = {COST: MIN_DELETION_COST}
        elif each["metadata"]["annotations"] == {COST: MIN_DELETION_COST}:
            each["metadata"]["annotations"] = {}
    gone = pods_deleted_by_controller(found, keep, data.draw(st.permutations(range(len(found)))))
    assert gone <= victims | in_danger
    if len(victims) == len(found) or keep >= len(found):
        assert not in_danger


@given(documents())
def test_only_selected_pods_are_at_risk_when_all_ready(found: list[dict[str, Any]]) -> None:
    for each in found:
        each["spec"] = {"nodeName": "n"}
        each["status"] = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
        each["metadata"]["annotations"] = {}
    pods = parse_workload_pods(found, kind="Deployment", name="w")
    victims = frozenset(pod.name for pod in pods[::2])
    assert not find_pods_at_risk(pods, keep=len(pods) - len(victims), victims=victims)
    assert bool(find_pods_at_risk(pods, keep=len(pods) - len(victims) - 1, victims=victims)) == (
        len(pods) > len(victims)
    )
