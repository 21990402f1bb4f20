"""Structured logging to stderr as `key=value` text or JSON lines.

Fields come from `extra={...}`. Line breaks in messages and fields are escaped so that they cannot forge a record.
Credentials are masked, including those in the messages and tracebacks of libraries.
"""

import json
import logging
import sys
from datetime import UTC, datetime
from typing import TextIO

from oah.core.parsing.masking import mask_text
from oah.core.parsing.timestamps import format_utc

_STANDARD_FIELDS = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName", "color_message"}
"""Attributes that are not logged as extra fields. uvicorn adds the last one, a coloured copy of the message."""
_NOISY_LOGGERS = (
    "httpx",
    "httpcore",
    "httpx2",
    "httpcore2",
    "botocore",
    "urllib3",
    "uvicorn.access",
    "asyncio",
    "rq.worker",
    "alembic",
    "websockets",
)
_SENSITIVE_LOGGERS = ("uvicorn.error",)
"""Loggers whose debug output includes request headers, and therefore API keys."""


def configure(*, process: str = "oah", level: str = "info", form: str = "text", stream: TextIO | None = None) -> None:
    """Configure `text` or `json` logging to `stream` (default stderr), replacing existing handlers.

    Raises ValueError for an unknown level or format.
    """
    if form not in ("text", "json"):
        raise ValueError(f"unknown log format {form!r}: expected text or json")
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.setFormatter(JsonFormatter(process) if form == "json" else TextFormatter(process))
    root = logging.getLogger()
    root.setLevel(level.upper())
    root.handlers[:] = [handler]
    logging.captureWarnings(capture=True)
    for name in _NOISY_LOGGERS:
        logging.getLogger(name).setLevel(max(logging.WARNING, root.level))
    for name in _SENSITIVE_LOGGERS:
        logging.getLogger(name).setLevel(max(logging.INFO, root.level))


def _extra_fields(record: logging.LogRecord) -> dict[str, object]:
    return {
        key: value for key, value in vars(record).items() if key not in _STANDARD_FIELDS and not key.startswith("_")
    }


def _format_timestamp(record: logging.LogRecord) -> str:
    return format_utc(datetime.fromtimestamp(record.created, UTC), "milliseconds")


class TextFormatter(logging.Formatter):
    """Formats records as `timestamp level process logger message key=value …`, with any traceback indented below."""

    def __init__(self, process: str) -> None:
        super().__init__()
        self._process = process

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as text."""
        pairs = "".join(f" {key}={_quote(value)}" for key, value in _extra_fields(record).items())
        head = f"{_format_timestamp(record)} {record.levelname:<8} {self._process} {record.name} "
        line = head + mask_text(record.getMessage()).replace("\n", "\\n").replace("\r", "\\r") + pairs
        if record.exc_info:
            line += "\n" + "\n".join(
                f"    {text}" for text in mask_text(self.formatException(record.exc_info)).splitlines()
            )
        return line


def _quote(value: object) -> str:
    text = mask_text(str(value))
    plain = text and all(char.isprintable() and char not in ' "=' for char in text)
    return text if plain else json.dumps(text, ensure_ascii=False)


class JsonFormatter(logging.Formatter):
    """Formats records as JSON lines with `at`, `level`, `process`, `logger`, `message`, extra fields and `error`."""

    def __init__(self, process: str) -> None:
        super().__init__()
        self._process = process

    def format(self, record: logging.LogRecord) -> str:
        """Format a record as JSON."""
        document: dict[str, object] = {
            "at": _format_timestamp(record),
            "level": record.levelname.lower(),
            "process": self._process,
            "logger": record.name,
            "message": mask_text(record.getMessage()),
        }
        document.update(
            {
                key: mask_text(value) if isinstance(value, str) else value
                for key, value in _extra_fields(record).items()
                if key not in document
            }
        )
        if record.exc_info:
            document["error"] = mask_text(self.formatException(record.exc_info))
        return json.dumps(document, default=lambda value: mask_text(str(value)))
