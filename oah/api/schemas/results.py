"""Serialize usage, diff summaries and budgets."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any

from oah.core import documents
from oah.core.model.budget import BudgetStatus
from oah.core.model.home import FileWarning
from oah.core.model.report import RunReport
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
    diff = report.diff and {name: value for name, value in asdict(report.diff).items() if name != "blob"}
    return {
        "usage": usage_document(report.usage),
        "result_source": report.source,
        "diff": diff,
        "cpu_seconds": report.cpu_seconds and round(report.cpu_seconds, 3),
        "peak_memory_bytes": report.peak_memory_bytes,
        "warnings": list(report.warnings),
        "file_warnings": file_warning_documents(report.file_warnings),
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
