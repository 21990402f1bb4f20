"""Find the workload to scale, by name or by labels that match exactly one workload."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from oah.adapters.kubernetes.client import KINDS, Document, KubernetesClient, KubernetesNotFound
from oah.errors import Broken, InvalidRequest


@dataclass(frozen=True, slots=True)
class WorkloadSelector:
    """Selects a workload by `name`, or by `labels` if there is no name. A `kind` of None matches either kind."""

    kind: str | None
    name: str | None
    labels: Mapping[str, str | None]

    @property
    def kinds(self) -> tuple[str, ...]:
        """The workload kinds to search."""
        return KINDS if self.kind is None else (self.kind,)

    def __str__(self) -> str:
        kinds = " or ".join(self.kinds)
        if self.name is not None:
            return f"{kinds} {self.name}"
        label_text = ",".join(key if value is None else f"{key}={value}" for key, value in self.labels.items())
        return f"{kinds} with {label_text}"


@dataclass(frozen=True, slots=True)
class Workload:
    """Read-only view of a Deployment or StatefulSet."""

    kind: str
    name: str
    document: Document

    @property
    def size(self) -> int:
        """The desired replica count. Defaults to 1, as on the API server."""
        replicas = self._spec.get("replicas")
        return 1 if replicas is None else int(replicas)

    @property
    def selector(self) -> Mapping[str, Any]:
        """The label selector of the workload's pods."""
        return self._spec.get("selector") or {}

    @property
    def first_ordinal(self) -> int:
        """The StatefulSet's starting ordinal."""
        return int((self._spec.get("ordinals") or {}).get("start") or 0)

    @property
    def template(self) -> Mapping[str, Any]:
        """The pod spec in the workload's template."""
        return (self._spec.get("template") or {}).get("spec") or {}

    def count(self, name: str) -> int:
        """Return a status counter such as `replicas` or `readyReplicas`, or 0 if it is absent."""
        return int((self.document.get("status") or {}).get(name) or 0)

    @property
    def observed(self) -> bool:
        """Whether the workload's controller has observed the current spec."""
        return self.count("observedGeneration") >= int(self.document["metadata"].get("generation") or 0)

    @property
    def rolling(self) -> bool:
        """Whether the status is stale or shows pods from an older template."""
        return not self.observed or self.count("updatedReplicas") < self.count("replicas")

    @property
    def _spec(self) -> Mapping[str, Any]:
        return self.document.get("spec") or {}


def parse_label_selector(text: str) -> dict[str, str | None]:
    """Parse a selector such as `app=oah,canary`, where a bare key matches any value. Raises InvalidRequest."""
    found: dict[str, str | None] = {}
    for each in filter(None, (part.strip() for part in text.split(","))):
        key, equals, value = each.partition("=")
        key, value = key.strip(), value.removeprefix("=").strip()
        if not key or any(letter in "!() " for letter in key + value):
            raise InvalidRequest(
                f"{each!r} is not a valid label selector",
                code="invalid_settings",
                hint="use key=value or key, separated by commas",
            )
        found[key] = value if equals else None
    if not found:
        raise InvalidRequest("the label selector is empty", code="invalid_settings", hint="OAH_KUBERNETES__WORKLOAD")
    return found


def find_workload(cluster: KubernetesClient, wanted: WorkloadSelector) -> Workload:
    """Return the matching workload.

    Raises Broken unless exactly one matches. A failed request raises Unavailable or KubernetesRejected.
    """
    found = list(_find_by_name(cluster, wanted) if wanted.name is not None else _find_by_labels(cluster, wanted))
    if len(found) == 1:
        return found[0]
    names = ", ".join(f"{each.kind} {each.name}" for each in found)
    raise Broken(
        f"{wanted} in namespace {cluster.namespace}: {f'more than one: {names}' if found else 'there is none'}",
        code="workload_ambiguous" if found else "workload_absent",
        hint="set OAH_KUBERNETES__KIND and OAH_KUBERNETES__WORKLOAD, or a selector that matches exactly one workload",
    )


def _find_by_name(cluster: KubernetesClient, wanted: WorkloadSelector) -> list[Workload]:
    found = []
    for kind in wanted.kinds:
        try:
            document = cluster.get_workload(kind, str(wanted.name))
        except KubernetesNotFound:
            continue
        found.append(Workload(kind, str(wanted.name), document))
    return found


def _find_by_labels(cluster: KubernetesClient, wanted: WorkloadSelector) -> list[Workload]:
    return [
        Workload(kind, str(document["metadata"]["name"]), document)
        for kind in wanted.kinds
        for document in cluster.list_workloads(kind, wanted.labels)
    ]
