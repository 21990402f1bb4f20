"""Act on the pods of a single-use pool: protect the busy ones, report restarts and clear away the dead.

Each pass starts from the pods' documents, and the marks of finished work are annotations. A new leader therefore
continues where the last one stopped.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from oah.core.model.fleet.worker import WorkerReport
from oah.core.model.runs.run import RunError
from oah.core.model.scaling.pods import DeadPod, LivePod, Restart
from oah.ports.broker.protocol import Broker
from oah.ports.store.fleet.commands import CommandKind, CommandStore
from oah.ports.store.fleet.scaling import PodControl
from oah.ports.store.protocol import OwnerStore
from oah.ports.telemetry import Telemetry
from oah.services.fleet.commands import notify_workers
from oah.services.recovery.recover import RecoverOwners
from oah.services.scaling.observation import PoolObservation, TargetFailed, wrap_target_errors

log = logging.getLogger(__name__)

_END_CAUSES = ("disk_limit", "memory_limit", "other")


@dataclass(frozen=True, slots=True, kw_only=True)
class PodKeeper:
    """Looks after one pool's pods. A pod that Kubernetes refuses to change holds up neither the others nor scaling."""

    pool: str
    pods: PodControl
    owners: OwnerStore
    commands: CommandStore
    broker: Broker
    recover: RecoverOwners
    telemetry: Telemetry
    holder: str

    def __call__(self, observation: PoolObservation, should_continue: Callable[[], bool]) -> None:
        """Run one pass. Raises Unavailable if SQL is down."""
        for cause in _END_CAUSES:
            self.telemetry.count("oah_dead_pods_total", 0, pool=self.pool, cause=cause)
        reports = {each.name: each for each in sorted(observation.view.workers, key=lambda each: each.started_at)}
        for pod in observation.state.pods:
            if not should_continue():
                return
            try:
                self._keep(pod, reports)
            except TargetFailed as failed:
                log.warning("pool %s: cannot change the pod %s: %s", self.pool, pod.name, failed.cause.message)
                self.telemetry.count("oah_scale_target_failures_total", pool=self.pool, target=self.pods.name)

    def _keep(self, pod: LivePod | DeadPod, reports: Mapping[str, WorkerReport]) -> None:
        if isinstance(pod, DeadPod):
            self._clear_away(pod)
        elif (report := reports.get(pod.name)) is not None:
            for restart in pod.restarts:
                self._report_restart(report, restart)
            if pod.may_be_moved and report.use is not None and report.use.has_session:
                with wrap_target_errors():
                    self.pods.keep_node(pod.name)

    def _report_restart(self, worker: WorkerReport, restart: Restart) -> None:
        text = (
            f"the container '{restart.container}' of this session's pod restarted ({restart.reason}), "
            "and lost the data outside its volumes"
        )
        with wrap_target_errors():  # First, because a mark that keeps failing would warn every later run.
            self.pods.mark_reported(worker.name, restart)
        self.commands.send_worker_command(
            worker.id, CommandKind.WARN, by=f"controller:{self.holder}", data={"text": text}
        )
        notify_workers(self.broker, [worker.id])
        log.warning(
            "pool %s: %s of the pod %s restarted: %s", self.pool, restart.container, worker.name, restart.reason
        )
        self.telemetry.count("oah_pod_restarts_total", pool=self.pool)

    def _clear_away(self, pod: DeadPod) -> None:
        if pod.error is not None and not self._fail_run(pod.name, pod.error):
            return  # The pod's status is the only record of the cause, so it stays for the next pass.
        with wrap_target_errors():
            self.pods.delete_worker(pod.name)
        log.warning("pool %s: deleted the dead pod %s: %s", self.pool, pod.name, pod.reason)
        self.telemetry.count("oah_dead_pods_total", pool=self.pool, cause=pod.error.code if pod.error else "other")

    def _fail_run(self, name: str, exceeded: RunError) -> bool:
        """Fail the pod's run, which would exceed the limit again. Return whether the pod no longer owns a session."""
        message = (
            f"Kubernetes ended the pod {name} for exceeding its limit, "
            f"and the changes since the session's last snapshot are lost: {exceeded.message}"
        )
        owners = self.owners.list_owners_by_name(name)
        results = self.recover.fail_runs(owners, RunError(exceeded.code, message), by=self.holder)
        return all(each.applied for each in results)
