"""Pod statuses as a kubelet writes them."""

STARTED_AT, EARLIER, LATER = "2026-01-01T10:00:00Z", "2026-01-01T09:59:00Z", "2026-01-01T10:05:00Z"
OVER_DISK = "Pod ephemeral local storage usage exceeds the total limit of containers 200Mi. "
NODE_PRESSURE = "The node was low on resource: ephemeral-storage. Container worker was using 9Gi, request is 0."


def running(name="worker", *, started=True, restarts=0, ended=None, at=LATER):
    last = {"terminated": {"reason": ended, "exitCode": 137, "finishedAt": at}} if ended else {}
    state = {"running": {"startedAt": STARTED_AT}}
    return _container(name, state) | {"started": started, "restartCount": restarts, "lastState": last}


def waiting(reason, message=None, name="worker"):
    return _container(name, {"waiting": {"reason": reason} | ({"message": message} if message else {})})


def terminated(reason, code, name="worker"):
    return _container(name, {"terminated": {"reason": reason, "exitCode": code}})


def _container(name, state):
    fields = {"image": "oah", "imageID": "", "ready": False, "started": False, "restartCount": 0}
    return {"name": name, "state": state, **fields}


def status(phase, worker=None, *sidecars, **fields):
    return {
        "phase": phase,
        "containerStatuses": [worker] if worker else [],
        "initContainerStatuses": [*sidecars],
    } | fields


def unscheduled(message="0/3 nodes are available: 3 Insufficient cpu."):
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    return status("Pending", conditions=[condition])


def evicted(message):
    return status("Failed", terminated("Error", 137), reason="Evicted", message=message)


def _with_readiness(worker, is_ready, since):
    condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": since}
    return status("Running", worker, conditions=[condition])


READY = _with_readiness(running() | {"ready": True}, True, LATER)
NODE_SILENT = _with_readiness(running() | {"ready": True}, False, LATER)
UNREADY = _with_readiness(running(), False, LATER)
NEVER_READY = _with_readiness(running(), False, EARLIER)
VOLUME_ELSEWHERE = unscheduled("0/3 nodes are available: 2 node(s) didn't match PersistentVolume's node affinity.")
