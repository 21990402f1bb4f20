"""Render the SDK's signatures and docstrings, and the fields of each event."""

import ast
import inspect
import re
import textwrap
from annotationlib import Format
from typing import NotRequired, get_args, get_origin, get_type_hints

from oah.api.openapi.schemas import schema_of
from oah.client import Client, Event, KeyedSession, OwnRun, Refusal, SubmitItem, documents, verify_webhook
from oah.client.terminal import Terminal
from oah.core.dialogue.frames import Note, Output, Snapshot
from oah.core.documents.events import AnyEvent
from oah.core.model.runs.event import EventType
from oah.core.options import RunOptions, SessionOptions

_WIDTH = 100
_SECTION = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n", re.MULTILINE)


def sdk() -> str:
    """Render an index of the client's methods, and then every public class and function."""
    subjects = {_describe_subject(owner): methods for owner in Client.__mro__ if (methods := _list_methods(owner))}
    index = [
        f"| {subject} | {', '.join(f'[`{each.__name__}`](#{each.__name__})' for each in methods)} |"
        for subject, methods in subjects.items()
    ]
    parts = ["\n".join(["| Subject | Methods |", "|---|---|", *index])]
    for subject, methods in subjects.items():
        parts += [
            f"### Methods for {subject[0].lower()}{subject[1:]}",
            *(_entry(each, each.__name__) for each in methods),
        ]
    parts += [
        "## Classes and functions",
        *(_entry(each, each.__name__) for each in (Client, KeyedSession, Refusal, verify_webhook)),
        *map(_record, (Event, SubmitItem, Snapshot, Output, Note)),
    ]
    for owner in (OwnRun, Terminal):
        parts += [_entry(each, each.__qualname__) for each in (owner, *_list_methods(owner))]
    for title, options in (("session", SessionOptions), ("run", RunOptions)):
        parts += [f"## Further {title} options", _fields(options, marks_optional=False)]
    parts += ["## Common results", "A field with `?` can be absent. A server's `/docs` page describes all documents."]
    for document in (
        documents.SubmitReceipt,
        documents.RunResult,
        documents.Question,
        documents.Choice,
        documents.Usage,
        documents.MessageSummary,
        documents.Lease,
    ):
        parts += [f"### `documents.{document.__name__}`", _fields(document)]
    return "\n\n".join(parts) + "\n"


def events() -> str:
    """Render each event type's meaning and fields. Types with the same fields share a section."""
    meanings = dict(re.findall(r'= "([\w.]+)"\n +"""(.*?)(?:"""|\n\n)', inspect.getsource(EventType), re.DOTALL))
    meanings["reset"] = "Retention has deleted the events up to `number`. This is not a stored event."
    parts = [_fields(documents.SessionEvent), "## Types and their data"]
    for event in get_args(AnyEvent):
        hints = get_type_hints(event)
        types = [f"- `{name}`: {' '.join(meanings.pop(name).split())}" for name in get_args(hints["type"])]
        parts += [f"### `{event.__name__}`", "\n".join(types), _fields(hints["data"])]
    if set(meanings) != {EventType.QUEUE_UPDATED}:
        raise ValueError(f"add the new event types to oah/core/documents/events.py: {sorted(meanings)}")
    parts += ["## The fields of a question", _fields(documents.AskedQuestion)]
    return "\n\n".join(filter(None, parts)) + "\n"


def _list_methods(owner: type) -> list:
    return [each for name, each in vars(owner).items() if inspect.isfunction(each) and not name.startswith("_")]


def _describe_subject(owner: type) -> str:
    if owner is Client:
        return "Runs, the connection and server health"
    subject = re.match(r"Client methods for (.+?)\.", owner.__doc__)[1]
    return subject[0].upper() + subject[1:]


def _entry(subject, name: str) -> str:
    summary, *sections = _SECTION.split(inspect.getdoc(subject))
    signature = (
        [] if subject is Terminal else [f"```text\n{_signature(subject, name)}\n```"]
    )  # Only `attach` creates one.
    parts = [f"#### `{name}`", *signature, summary.strip().replace("::\n", ":\n")]
    for title, body in zip(sections[::2], sections[1::2], strict=True):
        if title in ("Returns", "Yields"):
            parts.append(f"**{title}:** {' '.join(body.split())}")
            continue
        items = (
            " ".join(each.split()).partition(": ") for each in re.split(r"\n(?=\S)", textwrap.dedent(body).strip())
        )
        parts += ["**Raises:**"] * (title == "Raises")
        parts.append("\n".join(f"- `{term}`: {text}" for term, _, text in items))
    return "\n\n".join(parts)


def _record(record: type) -> str:
    """Describe a class that has only data, with the fields that it declares itself."""
    statements = ast.parse(inspect.getsource(record)).body[0].body
    fields = [
        f"{each.target.id}: {ast.unparse(each.annotation)}" for each in statements if isinstance(each, ast.AnnAssign)
    ]
    return "\n".join([f"#### `{record.__name__}`", "", "```text", *fields, "```", "", inspect.getdoc(record)])


def _signature(subject, name: str) -> str:
    """Write a signature with its annotations as they are in the source."""
    signature = inspect.signature(subject, annotation_format=Format.STRING)
    words = []
    for each in signature.parameters.values():
        if each.kind is each.KEYWORD_ONLY and not any(word.startswith("*") for word in words):
            words.append("*")
        stars = {each.VAR_POSITIONAL: "*", each.VAR_KEYWORD: "**"}.get(each.kind, "")
        default = "" if each.default is each.empty else f" = {'...' if callable(each.default) else repr(each.default)}"
        if each.name != "self":
            words.append(f"{stars}{each.name}: {each.annotation}{default}")
    result = "" if inspect.isclass(subject) else f" -> {signature.return_annotation}"
    line = f"{name}({', '.join(words)}){result}"
    return line if len(line) <= _WIDTH else f"{name}(\n" + "".join(f"    {word},\n" for word in words) + f"){result}"


def _fields(document: type, *, marks_optional: bool = True) -> str:
    rows = []
    for name, annotation in get_type_hints(document, include_extras=True).items():
        schema = schema_of(annotation)
        mark = "?" * (marks_optional and get_origin(annotation) is NotRequired)
        rows.append(f"| `{name}`{mark} | {_name_type(schema)} | {schema['description']} |")
    return "\n".join(["| Field | Type | Meaning |", "|---|---|---|", *rows]) if rows else ""


def _name_type(schema: dict) -> str:
    if "$ref" in schema:
        return schema["$ref"].rpartition("/")[2]
    if "anyOf" in schema:
        return " or ".join(map(_name_type, schema["anyOf"]))
    if "enum" in schema:
        return ", ".join(f"`{each}`" for each in schema["enum"])
    return f"list of {_name_type(schema['items'])}" if "items" in schema else schema.get("type", "any")
