"""Confine the effect of a row that cannot be decoded, for example after a manual edit, to that row.

Descriptive JSON, such as labels, metadata and tags, is read as empty. Timestamps are clamped to the years 1 to 9999,
and a pause or cap of an unknown kind is ignored.
"""

import json
import logging
from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager
from functools import lru_cache, wraps
from typing import Any, Concatenate

from oah.errors import Conflict, InvalidRequest

log = logging.getLogger(__name__)


_DECODING_ERRORS = (ValueError, TypeError, KeyError, AttributeError, OverflowError, InvalidRequest)


class UnreadableRow(Conflict):
    """A stored row cannot be decoded. Batches isolate it like any request error, and background loops survive it."""

    retryable = True


def row_decoder[**P, T](decode: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Decorate a function that decodes a row, so that an invalid value raises `UnreadableRow`.

    The error names the row by its first column, or by its `id` if the row is a mapping.
    """

    @wraps(decode)
    def checked(row: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return decode(row, *args, **kwargs)
        except _DECODING_ERRORS as error:
            name = row.get("id") if isinstance(row, Mapping) else row[0]
            raise UnreadableRow(
                f"the database row of '{name}' cannot be decoded: {error}",
                code="unreadable_row",
                hint="correct or delete the row with SQL",
            ) from error

    return checked


def decode_readable[T](decode: Callable[[Any], T], rows: Iterable[Any]) -> list[T]:
    """Decode rows, logging and omitting those that raise `UnreadableRow`."""
    decoded = []
    for row in rows:
        try:
            decoded.append(decode(row))
        except UnreadableRow as error:
            _log_once(f"skipping a row: {error.message}")
    return decoded


@contextmanager
def skip_unreadable() -> Generator[None]:
    """Leave the block, with a log entry, if it meets a row that cannot be decoded."""
    try:
        yield
    except UnreadableRow as error:
        _log_once(f"skipping a row: {error.message}")


def load_json_or_text(text: str) -> Any:
    """Parse a JSON column. Invalid text is passed on, so that it fails in its own row and not during the fetch."""
    try:
        return json.loads(text)
    except ValueError:
        return text


def decode_or[T](decode: Callable[[Any], T], value: Any, default: T) -> T:
    """Decode a value, or log it and return `default`. Use this where omitting the row would block other rows."""
    try:
        return decode(value)
    except _DECODING_ERRORS as error:
        _log_once(f"ignoring a stored value that cannot be decoded: {error}")
        return default


@lru_cache(maxsize=1_024)
def _log_once(message: str) -> None:
    log.error("%s", message)
