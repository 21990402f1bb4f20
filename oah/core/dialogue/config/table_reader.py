"""Read the tables of a profile, with errors that name the file and key."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from oah.errors import InvalidRequest


class TableReader:
    """Reads typed values from a TOML table, tracking its path and unread keys for error messages."""

    def __init__(self, table: object, where: str, source: str) -> None:
        if not isinstance(table, Mapping):
            raise _invalid(source, f"{where} must be a table")
        self._table, self.where, self._source = dict(table), where, source

    def pop(self, key: str, kind: type | tuple[type, ...], default: Any = None) -> Any:
        value = self._table.pop(key, default)
        if value is not default and (not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool)):
            raise _invalid(self._source, f"{self.where}.{key} has the wrong type")
        return value

    def pop_bool(self, key: str) -> bool:
        return bool(self.pop(key, bool, default=False))

    def pop_strings(self, key: str) -> tuple[str, ...]:
        value = self.pop(key, list, [])
        if not all(isinstance(each, str) for each in value):
            raise _invalid(self._source, f"{self.where}.{key} must be a list of strings")
        return tuple(value)

    def pop_string_map(self, key: str) -> Mapping[str, str]:
        value = self.pop(key, Mapping, {})
        if not all(isinstance(each, str) for each in value.values()):
            raise _invalid(self._source, f"{self.where}.{key} must be a table of strings")
        return dict(value)

    def pop_remaining_strings(self) -> dict[str, str]:
        return {key: self.pop(key, str, "") for key in list(self._table)}

    def pop_table(self, key: str) -> TableReader:
        return TableReader(self.pop(key, Mapping, {}), f"{self.where}.{key}", self._source)

    def pop_tables(self, key: str) -> list[TableReader]:
        found = self.pop(key, list, [])
        return [TableReader(each, f"{self.where}.{key}[{at}]", self._source) for at, each in enumerate(found)]

    def pop_one_or_more_tables(self, key: str) -> list[TableReader]:
        return [self.pop_table(key)] if isinstance(self._table.get(key), Mapping) else self.pop_tables(key)

    def error(self, key: str, reason: str) -> InvalidRequest:
        return _invalid(self._source, f"{self.where}.{key}: {reason}")

    def reject_unknown_keys(self) -> None:
        if self._table:
            raise _invalid(self._source, f"unknown key '{self.where}.{min(self._table)}'")

    def missing_key_error(self, key: str) -> InvalidRequest:
        return _invalid(self._source, f"{self.where}.{key} is missing")


def _invalid(source: str, reason: str) -> InvalidRequest:
    return InvalidRequest(f"profile {source}: {reason}", code="invalid_profile")
