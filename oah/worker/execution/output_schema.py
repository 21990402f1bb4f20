"""Validate the reply of a run that has an output schema."""

from __future__ import annotations

from dataclasses import replace

from oah.core.options import RunOptions
from oah.core.parsing.structured_output import extract_json
from oah.ports.agent import TurnResult, TurnStatus


def apply_output_schema(result: TurnResult, options: RunOptions) -> TurnResult:
    """Reduce a completed turn's reply to its JSON, or fail the turn and keep the reply."""
    if "output_schema" not in options or result.status is not TurnStatus.COMPLETED:
        return result
    try:
        return replace(result, output=extract_json(result.output, options["output_schema"]))
    except ValueError as error:
        reason = f"the reply does not satisfy output_schema: {error}"
        return replace(result, status=TurnStatus.FAILED, error_code="output_invalid", error_message=reason)
