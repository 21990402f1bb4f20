"""Name the dry runs that requests store and confirm."""

from oah.api.auth import Principal
from oah.api.state import ApiState
from oah.ports.store.maintenance.dry_runs import ConfirmedAction, DryRun

DRY_RUN_ID = "Act only on the items that this dry run has listed, as far as they still match."
"""The description of the request field `dry_run_id`."""


def new_dry_run(state: ApiState, caller: Principal, action: ConfirmedAction) -> DryRun:
    """Return the name under which a request's dry run is stored."""
    return DryRun(state.context.ids.new("dry"), action, caller.workspace_id)


def confirmed_dry_run(caller: Principal, action: ConfirmedAction, dry_run_id: str | None) -> DryRun | None:
    """Return the dry run that a request confirms, if it names one."""
    return None if dry_run_id is None else DryRun(dry_run_id, action, caller.workspace_id)
