"""Decide whether a person's budget allows another run, and word the refusal and the warning."""

from datetime import datetime

from oah.core.model.access.actor import is_person
from oah.core.model.providers.budget import BudgetStatus
from oah.core.options import RunOptions
from oah.errors import LimitReached

EXHAUSTED = "person_budget_exhausted"
WARNING_SHARE = 0.8


def is_budgeted(actor: str, options: RunOptions) -> bool:
    """Return whether a submit counts as a person's. Finished work can always be published, which uses no model."""
    return is_person(actor) and not options.get("publish", {}).get("skip_agent")


def find_refusal(status: BudgetStatus, *, now: datetime) -> LimitReached | None:
    """Return the error for a person whose budget is used up."""
    if not status.exhausted:
        return None
    hint = "an administrator can raise it with `oah workspace budget WORKSPACE --per-person`"
    message = f"your budget is used up: {_describe(status)}"
    return LimitReached(message, code=EXHAUSTED, hint=hint, retry_after=status.resets_at - now)


def find_warning(status: BudgetStatus) -> str | None:
    """Return the warning for a person who is near a limit."""
    is_near = status.budget.measure_share(status.used) >= WARNING_SHARE
    return f"your budget is nearly used up: {_describe(status)}" if is_near else None


def _describe(status: BudgetStatus) -> str:
    budget, used, parts = status.budget, status.used, []
    if budget.max_cost_usd is not None:
        parts.append(f"${used.cost_usd or 0:,.2f} of ${budget.max_cost_usd:,.2f}")
    if budget.max_tokens is not None:
        parts.append(f"{used.total_tokens or 0:,} of {budget.max_tokens:,} tokens")
    return f"{' and '.join(parts)} per {budget.period}, until {status.resets_at:%Y-%m-%d} 00:00 UTC"
