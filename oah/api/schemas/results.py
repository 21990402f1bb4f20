"""Serialize usage, diff summaries and budgets."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from oah.core import documents
from oah.core.model.budget import BudgetStatus
from oah.core.model.home import FileWarning
from oah.core.model.report import DiffSummary, RunReport
from oah.core.model.repository import Checkout
from oah.core.model.usage import Usage


def usage_document(usage: Usage) -> dict[str, Any]:
    """Serialize usage. The cost is rounded to hide the error of floating-point sums."""
    return {
        "input_tokens": usage.input_tokens,
        "output_tokens": usage.output_tokens,
        "cached_tokens": usage.cached_tokens,
        "cost_usd": None if usage.cost_usd is None else round(usage.cost_usd, 9),
    }


def report_fields(report: RunReport) -> dict[str, Any]:
    """Return the fields that a report adds to a run and to its result."""
    return {
        "usage": usage_document(report.usage),
        "result_source": report.source,
        "diff": _diff_document(report.diff),
        "session_diff": _diff_document(report.session_diff),
        "check": report.check and asdict(report.check),
        "publication": report.publication and asdict(report.publication),
        "cpu_seconds": report.cpu_seconds and round(report.cpu_seconds, 3),
        "peak_memory_bytes": report.peak_memory_bytes,
        "warnings": list(report.warnings),
        "file_warnings": file_warning_documents(report.file_warnings),
    }


def _diff_document(diff: DiffSummary | None) -> dict[str, Any] | None:
    return None if diff is None else {name: value for name, value in asdict(diff).items() if name != "blob"}


def checkout_document(checkout: Checkout) -> documents.Checkout:
    """Serialize the state of a session's repository."""
    return {
        "base_commit": checkout.base_commit,
        "check": checkout.check,
        "published_commit": checkout.published_commit,
        "pull_request_url": checkout.pull_request_url,
    }


def budget_document(status: BudgetStatus | None) -> dict[str, Any] | None:
    """Serialize a budget and its current usage."""
    if status is None:
        return None
    state = {"used": usage_document(status.used), "exhausted": status.exhausted, "resets_at": status.resets_at}
    return asdict(status.budget) | state


def file_warning_documents(warnings: Iterable[FileWarning]) -> list[documents.FileWarning]:
    """Serialize warnings about a session's files."""
    return [{"code": each.code, "message": each.message} for each in warnings]
