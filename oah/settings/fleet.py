"""Settings for autoscaling and Kubernetes."""

from pathlib import Path
from typing import Literal

from pydantic import Field, model_validator

from oah.core.model.fleet.drain import AtDeadline
from oah.settings.section import PoolName, Section


class PoolScaleSettings(Section):
    """Per-pool overrides of the `scale` and `kubernetes` settings."""

    minimum: int | None = Field(default=None, ge=0)
    maximum: int | None = Field(default=None, ge=0)
    slots: int | None = Field(default=None, ge=1)
    """Slots per worker. Defaults to `worker.slots`."""
    per_worker: int | None = Field(default=None, ge=1)
    target_wait_seconds: float | None = Field(default=None, gt=0)
    drain_seconds: float | None = Field(default=None, gt=0)
    drain_then: AtDeadline | None = None
    kind: Literal["Deployment", "StatefulSet"] | None = None
    workload: str | None = None
    selector: str | None = None
    single_use: bool = False
    """Whether each worker serves one session, after which the controller deletes its pod."""
    spares: int = Field(default=1, ge=0)
    """Fresh workers that a single-use pool keeps ready."""


class ScaleSettings(Section):
    """Autoscaling settings, read by the leader."""

    target: Literal["none", "processes", "kubernetes"] = "none"
    """The scale target.

    `none` only reports recommendations. `processes` scales local workers under `oah up` or `oah worker supervise`.
    `kubernetes` scales a Deployment or StatefulSet.
    """
    pool: PoolName = "default"
    """The pool to scale if `pools` is empty."""
    pools: dict[PoolName, PoolScaleSettings] = Field(default_factory=dict)
    """Pools to scale, as a JSON object or `[scale.pools.NAME]` tables.

    Each can override `minimum`, `maximum`, `slots`, `per_worker`, `target_wait_seconds`, `drain_seconds`, `drain_then`,
    `kind`, `workload` and `selector`.
    """
    minimum: int = Field(default=1, ge=0)
    """Minimum number of workers. Use 0 to scale to zero when idle."""
    maximum: int = Field(default=10, ge=0)
    """Maximum number of workers."""
    per_worker: int | None = Field(default=None, ge=1)
    """Target number of queued and running runs per worker.

    Defaults to `worker.slots`, which must have the same value on the controller and the workers.
    """
    subagent_reserve: int = Field(default=1, ge=0)
    """Extra slots to provide while subagent runs are waiting."""
    busy_ratio: float = Field(default=0.75, ge=0, le=1)
    """Add a worker when this fraction of slots is busy and a run has waited `oldest_wait_seconds`."""
    oldest_wait_seconds: float = Field(default=2, ge=0)
    """Queue wait after which `busy_ratio` applies."""
    target_wait_seconds: float | None = Field(default=None, gt=0)
    """Target p95 queue wait. None disables it."""
    every_seconds: float = Field(default=5, ge=0.1)
    """Interval between samples."""
    up_window: int = Field(default=2, ge=1)
    """Consecutive samples required to scale up."""
    down_window: int = Field(default=3, ge=1)
    """Consecutive samples required to scale down."""
    up_cooldown_seconds: float = Field(default=1, ge=0)
    """Minimum time between scale-ups."""
    down_cooldown_seconds: float = Field(default=15, ge=0)
    """Minimum time between any size change and the next scale-down."""
    memory_seconds: float = Field(default=600, ge=0)
    """How long to avoid returning to a pool size that proved too small."""
    drain_seconds: float | None = Field(default=None, gt=0)
    """Time allowed for a worker being removed to finish its runs. None means unlimited."""
    drain_then: AtDeadline = AtDeadline.WAIT
    """Action for runs that are still active after `drain_seconds`."""
    patience_seconds: float = Field(default=30, ge=0)
    """If a worker selected for removal stays busy this long, an idle worker may be removed instead."""
    missing_seconds: float = Field(default=60, gt=0)
    """A worker that owns no sessions and has not reported for this long is presumed lost."""

    @model_validator(mode="after")
    def _validate_bounds(self) -> ScaleSettings:
        for pool, overrides in {self.pool: PoolScaleSettings(), **self.pools}.items():
            minimum = self.minimum if overrides.minimum is None else overrides.minimum
            maximum = self.maximum if overrides.maximum is None else overrides.maximum
            if minimum > maximum:
                raise ValueError(f"pool {pool}: the minimum ({minimum}) is greater than the maximum ({maximum})")
        return self


class KubernetesSettings(Section):
    """Kubernetes API settings, used when `scale.target` or `controller.election` is `kubernetes`.

    Without `api_url` or `kubeconfig`, OAH tries the pod's service account, then $KUBECONFIG, then ~/.kube/config.
    Requires the `kubernetes` extra.
    """

    namespace: str | None = None
    """Namespace of the workload and the Lease. Defaults to that of the pod or kubeconfig context."""
    kind: Literal["Deployment", "StatefulSet"] | None = None
    """Kind of the workload to scale. None detects it."""
    workload: str | None = None
    """Name of the workload to scale."""
    selector: str | None = None
    """Label selector to use instead of a name, such as `app=oah,process=worker`. It must match one workload."""
    lease: str = "oah-controller"
    """Name of the Lease used for leader election."""
    timeout_seconds: float = Field(default=3, gt=0, le=30)
    """Total timeout for each request, including reading the response."""
    api_url: str | None = None
    """URL of the Kubernetes API server."""
    token_file: Path | None = None
    """File with the bearer token for `api_url`. It is read again if the token is rejected."""
    ca_file: Path | None = None
    """CA certificate for `api_url`."""
    kubeconfig: Path | None = None
    """Path to a kubeconfig file."""
    context: str | None = None
    """Context in the kubeconfig file. Defaults to the current one."""
