"""Recognize the JSON Schemas that are safe to compile in a shared process.

The validator is native code that holds the interpreter's lock, and a few kilobytes can keep it busy for hours. A
*plain* schema is small even with its references expanded, has only common keywords, and has only short patterns. Most
that Pydantic writes are plain. Any other schema is compiled in a disposable process, which gives the same result.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

MAX_COST = 4_000
"""The highest estimated cost of a schema that is compiled in a shared process.

Each JSON value costs 1. The slowest schemas within this limit take about 0.1 s to compile.
"""
MAX_PATTERN_LENGTH = 200

_SUBSCHEMA = frozenset({"items", "additionalProperties", "propertyNames", "not"})
_SUBSCHEMA_LISTS = frozenset({"anyOf", "oneOf", "allOf", "prefixItems"})
_SUBSCHEMA_MAPS = frozenset({"properties", "$defs", "definitions"})
_DATA = frozenset(
    {
        *("$schema", "$comment", "title", "description", "default", "examples", "deprecated", "discriminator"),
        *("type", "enum", "const", "format", "required", "readOnly", "writeOnly", "uniqueItems"),
        *("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"),
        *("minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties"),
    }
)
_REFERENCE = re.compile(r"#/(\$defs|definitions)/([\w.-]+)")
_REPETITION = re.compile(r"(?<=[\w\].])\{(?:\d+,)?(\d+),?\}")
"""Matches a counted repetition of one character in a pattern, such as `a{3}`.

A repeated group is not matched, because it could multiply the repetitions inside it.
"""
_ESCAPE_COST = 50
_UNICODE_SYNTAX = re.compile(r"\\[pP]|\(\?[^:]")


def is_plain(schema: Mapping[str, Any]) -> bool:
    """Return whether a schema is small and simple enough to compile in a shared process.

    The work is bounded, whatever the schema's size and depth.
    """
    pending: list[tuple[object, bool]] = [(schema, True)]
    cost = 0
    while pending:
        value, is_schema = pending.pop()
        cost += 1
        if is_schema and isinstance(value, Mapping):
            if not value.keys() <= _DATA | _SUBSCHEMA | _SUBSCHEMA_LISTS | _SUBSCHEMA_MAPS | {"$ref", "pattern"}:
                return False
            cost += _rate_pattern(value.get("pattern", "")) + _rate_reference(value, schema, pending)
            pending += _list_parts(value)
        elif isinstance(value, Mapping | list):
            pending += ((each, False) for each in (value.values() if isinstance(value, Mapping) else value))
        if cost + len(pending) > MAX_COST:
            return False
    return True


def _list_parts(schema: Mapping[str, Any]) -> Iterator[tuple[object, bool]]:
    """Yield the value of each keyword, or its subschemas, and whether each is a schema."""
    for keyword, value in schema.items():
        if keyword in _DATA:
            yield value, False
        elif keyword in _SUBSCHEMA_MAPS and isinstance(value, Mapping):
            yield from ((each, True) for each in value.values())
        else:
            yield from ((each, True) for each in (value if isinstance(value, list) else [value]))


def _rate_reference(schema: Mapping[str, Any], root: Mapping[str, Any], pending: list[tuple[object, bool]]) -> int:
    """Return the cost of a schema's `$ref`, and add its target to the `pending` values that are still to be rated.

    A target is rated again at each reference, so a cycle eventually reaches `MAX_COST`. An unsupported reference costs
    `MAX_COST` at once.
    """
    if "$ref" not in schema:
        return 0
    found = _REFERENCE.fullmatch(schema["$ref"]) if isinstance(schema["$ref"], str) else None
    if found is None or not isinstance(definitions := root.get(found[1]), Mapping):
        return MAX_COST
    pending.append((definitions.get(found[2]), True))
    return 1


def _rate_pattern(pattern: object) -> int:
    if not isinstance(pattern, str) or len(pattern) > MAX_PATTERN_LENGTH or not pattern.isascii():
        return MAX_COST
    counts = _REPETITION.findall(pattern)
    if len(counts) != pattern.count("{") or _UNICODE_SYNTAX.search(pattern):
        return MAX_COST
    return 4 * len(pattern) + sum(map(int, counts)) + _ESCAPE_COST * pattern.count("\\")
