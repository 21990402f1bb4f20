"""Decide which of a worker's missing protections a run must report."""

from oah.core.model.fleet.protection import Protection

AGENT_SANDBOX_REMEDY = (
    "allow user namespaces for the workers; on Kubernetes, use the seccomp profile in docs/reference/kubernetes.md"
)


def list_run_warnings(protection: Protection, *, expects_isolation: bool, uses_own_sandbox: bool) -> list[str]:
    """Return the warnings for a run. Isolation is not expected if the operator has turned it off."""
    warnings = []
    if expects_isolation and protection.exposes_sessions:
        warnings.append(f"other sessions on this worker can read and change this session's files; {protection.gap}")
    if uses_own_sandbox and protection.agent_sandbox is False:
        warnings.append(
            "the agent's own sandbox cannot create namespaces on this worker, so every command in that sandbox fails "
            f"(hint: {AGENT_SANDBOX_REMEDY})"
        )
    return warnings
