"""Inspect PostgreSQL query plans."""

from collections.abc import Iterator
from typing import Any


def pages(plan: dict[str, Any]) -> int:
    """Return the pages touched, including child nodes."""
    return int(plan["Shared Hit Blocks"]) + int(plan["Shared Read Blocks"])


def nodes(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield all nodes of the plan."""
    yield plan
    for child in plan.get("Plans", []):
        yield from nodes(child)


def touched(plan: dict[str, Any]) -> int:
    """Return the most rows read by one scan, including filtered rows."""
    return max(
        int((node["Actual Rows"] + node.get("Rows Removed by Filter", 0)) * node["Actual Loops"])
        for node in nodes(plan)
    )
