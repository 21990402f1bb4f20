"""Render docs/reference/profiles.md from the schemas of a profile's tables. A key without a docstring is an error."""

import ast
import inspect
import json
from itertools import pairwise

from oah.core.dialogue.config.conversation import RecordTable, ResumeTable
from oah.core.dialogue.config.hooks import HookTable
from oah.core.dialogue.config.options import LaunchTable
from oah.core.dialogue.config.profile import ProfileTable
from oah.core.dialogue.config.program import CheckTable, StartFile, VersionTable
from oah.core.dialogue.config.screen_tables import HeadlessTable, ScreenTable
from oah.core.dialogue.config.signals import EVENTS, SignalsTable
from oah.core.dialogue.protocol.rules import ProtocolRules
from oah.core.parsing.validation import describe_type, nested_schema
from oah.core.policy.runs.answer_schema import AnswerTable

PARSED_BY_DRIVERS = {
    "hooks": HookTable,
    "answers": AnswerTable,
    "files": StartFile,
    "screen": ScreenTable,
    "acp": ProtocolRules,
    "resume": ResumeTable,
    "record": RecordTable,
    "signals": SignalsTable,
    "check": CheckTable,
    "headless": HeadlessTable,
    "version": VersionTable,
}
SHORT_TYPES = {
    "true or false": "boolean",
    "whole number": "integer",
    "list of strings": "strings",
    "table of strings": "table",
}


def _docstrings(schema):
    classes = (each for each in reversed(schema.__mro__) if each.__module__.startswith("oah."))
    statements = [statement for each in classes for statement in ast.parse(inspect.getsource(each)).body[0].body]
    return {
        field.target.id: " ".join(text.value.value.split())
        for field, text in pairwise(statements)
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def _section(schema, path, title):
    lines, below = (
        [f"\n## {title}\n\n{inspect.getdoc(schema)}\n", "|Key|Type|Default|Meaning|", "|---|---|---|---|"],
        [],
    )
    for name, field in schema.model_fields.items():
        key, kind = f"{path}.{name}".lstrip("."), describe_type(field.annotation).removeprefix("a ")
        nested = PARSED_BY_DRIVERS.get(key) or nested_schema(field.annotation)
        if nested not in (None, LaunchTable):
            below += _section(nested, key, f"`[[{key}]]`" if kind.startswith("list") else f"`[{key}]`")
            continue
        default = "required" if field.is_required() else f"`{json.dumps(field.default)}`" if field.default else ""
        default = "" if key in ("name", "home.mode") else default
        kind = "[launch](#launch)" if nested else SHORT_TYPES.get(kind, kind)
        lines.append(f"|`{name}`|{kind}|{default}|{_docstrings(schema)[name]}|")
    return lines + below


def profile_keys():
    return "\n".join([*_section(ProfileTable, "", "Top level"), *_section(LaunchTable, "launch", "Launch")]) + "\n"


def signal_events():
    rows = (
        f"|`{name}`|{', '.join(f'`{each}`' for each in fields.split())}|{text}|"
        for name, (fields, text) in EVENTS.items()
    )
    return "\n".join(["|Event|Fields|Meaning|", "|---|---|---|", *rows]) + "\n"
