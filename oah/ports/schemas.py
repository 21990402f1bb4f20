"""Interface for evaluating a caller's JSON Schema within limits on CPU time and memory."""

from collections.abc import Mapping
from typing import Any, Protocol

from oah.core.parsing.structured_output import Findings


class ReplyValidator(Protocol):
    """Validates replies without occupying the calling process."""

    def validate(self, schema: Mapping[str, Any], text: str) -> Findings:
        """Validate a JSON text. Raises `InvalidRequest` (`schema_too_complex`) past a limit, or `Unavailable`."""
        ...
