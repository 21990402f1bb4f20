"""Describe the public surface of the importable `oah` package as one-line facts.

A release's facts must stay true. Facts of the form "X requires Y" work the other way: they may be dropped, but a
released X must not gain one.
"""

import ast
import hashlib
import inspect
import json
import pkgutil
import re
import tomllib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

import oah
from oah.testing.fleet import Fleet
from tests.compatibility.deployment import SETTINGS, Api, run_cli, short_directory
from tests.compatibility.http_surface import Responses, requests
from tests.compatibility.stored_data import install_profiles

PACKAGE = Path(oah.__file__).parent
REQUIRES = " requires "
PROTOCOL_METHODS = ("__enter__", "__exit__", "__iter__", "__call__")


def breaking_changes(released: Iterable[str], current: Iterable[str]) -> list[str]:
    old, new = set(released), set(current)
    removed = [f"removed: {fact}" for fact in old - new if REQUIRES not in fact]
    required = [f"added: {fact}" for fact in new - old if REQUIRES in fact and fact.partition(REQUIRES)[0] in old]
    return sorted(removed + required)


def omit_announced(changes: Iterable[str], current: Iterable[str], steps: str) -> list[str]:
    """Leave out the removals that have a name which `steps` quotes, unless a current fact still has that name."""
    facts = "\n".join(current)
    names = (re.compile(rf"(?<![\w-]){re.escape(name)}(?![\w-])") for name in re.findall(r"`([^`]+)`", steps))
    gone = [name for name in names if not name.search(facts)]
    return [each for each in changes if not any(name.search(each) for name in gone)]


def http(**options: Any) -> dict[str, set[str]]:
    with short_directory() as directory:
        install_profiles(directory)
        env = SETTINGS | {"OAH_WORKER__PROFILES": '["shell"]'}
        with Fleet(directory, workers=1, env=env, **options) as fleet, Api(fleet) as api:
            return {"requests": set(requests(api.call("GET", "/openapi.json"))), "responses": Responses(api).collect()}


def commands() -> Iterator[str]:
    scripts = tomllib.loads((PACKAGE.parent / "pyproject.toml").read_text())["project"]["scripts"]
    yield from (name for name, target in scripts.items() if callable(pkgutil.resolve_name(target)))
    yield from _command("oah", pkgutil.resolve_name("oah.cli.main:oah"))


def _command(path: str, command: click.Command) -> Iterator[str]:
    yield path
    arguments = [parameter for parameter in command.params if isinstance(parameter, click.Argument)]
    for parameter in command.params:
        if isinstance(parameter, click.Option):
            names = [
                name + ("" if parameter.is_flag else " VALUE") for name in (*parameter.opts, *parameter.secondary_opts)
            ]
        else:
            names = [f"ARGUMENT{arguments.index(parameter) + 1}"]
        if parameter.required:
            yield f"{path}{REQUIRES}{names[0]}"
        for name in names:
            yield f"{path} {name}"
            yield from (f"{path} {name} = {choice}" for choice in getattr(parameter.type, "choices", ()))
            if parameter.multiple or parameter.nargs == -1:
                yield f"{path} {name} repeats"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in {*command.commands, *command.list_commands(context)}:
            yield from _command(f"{path} {name}", command.get_command(context, name))


def settings() -> Iterator[str]:
    with short_directory() as directory:
        for item in json.loads(run_cli(directory, "config", "show", "--json"))["items"]:
            yield f"{item['env']} {item['name']}"


def profiles() -> Iterator[str]:
    with short_directory() as directory:
        # An empty search path keeps the command from starting agent programs installed on this machine.
        output = run_cli(directory, "agent", "list", "--here", "--json", OAH_WORKER__PATH=str(directory))
    yield from (f"{item['name']}: {item['kind']}" for item in json.loads(output)["items"])


def metrics() -> Iterator[str]:
    """Read the metrics reference, which tests/architecture keeps equal to the code. A scrape omits unused labels."""
    page = (PACKAGE.parent / "docs" / "reference" / "metrics.md").read_text()
    for name, kind, labels in re.findall(r"^\| `(oah_\w+)` \| (\w+) \| (.*?) \|", page, re.MULTILINE):
        yield f"{name}: {kind}"
        for label, values in re.findall(r"(\w+)(?:: ([^;]+))?", labels):
            yield f"{name} {label}"
            yield from (f"{name} {label} = {value}" for value in values.split(", ") if value)


def migrations() -> Iterator[str]:
    """Hash each migration's syntax tree. Imports, docstrings, formatting and consistent renames do not count."""
    for path in PACKAGE.glob("**/versions/v[0-9]*.py"):
        tokens = list(_tokens(ast.parse(path.read_text()), {}))
        yield f"{path.name[1:5]} {hashlib.sha256(json.dumps(tokens).encode()).hexdigest()}"


def _tokens(node: ast.AST, names: dict[str, int]) -> Iterator[Any]:
    match node:
        case ast.Import() | ast.ImportFrom() | ast.Expr(value=ast.Constant()):
            return
        case ast.Name(id=name):
            yield names.setdefault(name, len(names))
        case ast.Constant(value=value) | ast.Attribute(attr=value) | ast.keyword(arg=value):
            yield repr(value)
    yield type(node).__name__
    for child in ast.iter_child_nodes(node):
        yield from _tokens(child, names)


def string_literals() -> set[str]:
    nodes = (node for path in PACKAGE.rglob("*.py") for node in ast.walk(ast.parse(path.read_text())))
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def python_api(names: Iterable[str]) -> Iterator[str]:
    """Describe the objects with these dotted names, leaving out those that cannot be imported."""
    for name in names:
        with suppress(ImportError, AttributeError):
            yield from _describe(name, pkgutil.resolve_name(name))


def _describe(name: str, value: Any) -> Iterator[str]:
    yield name
    if inspect.isclass(value) or inspect.isroutine(value):
        with suppress(ValueError):  # Built-in types have no signature.
            yield from _signature(name, value)
    if not inspect.isclass(value):
        return
    if issubclass(value, Exception):
        yield from (f"{name} is a {base.__name__}" for base in value.__mro__[1:-2])
        yield f"{name}.code = {getattr(value, 'code', None)}"
    for base in value.__mro__:
        if base.__module__.startswith("oah."):
            for member in (*vars(base), *inspect.get_annotations(base)):
                if not member.startswith("_") or member in PROTOCOL_METHODS:
                    yield f"{name}.{member}"
                if not member.startswith("_") and inspect.isroutine(method := getattr(value, member, None)):
                    yield from _signature(f"{name}.{member}", method)


def _signature(name: str, function: Any) -> Iterator[str]:
    if hasattr(function, "__members__"):  # The signature of an enum depends on the Python version.
        return
    parameters = [one for one in inspect.signature(function).parameters.values() if one.name != "self"]
    for position, parameter in enumerate(parameters, 1):
        if parameter.kind is parameter.VAR_POSITIONAL:
            yield f"{name}(*args)"
        elif parameter.kind is not parameter.VAR_KEYWORD:
            if parameter.kind is not parameter.KEYWORD_ONLY:
                yield f"{name}({parameter.name} at {position})"
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                yield f"{name}({parameter.name}=)"
            if parameter.default is parameter.empty:
                yield f"{name}{REQUIRES}{parameter.name}"


SECTIONS = {section.__name__: section for section in (commands, settings, profiles, metrics, migrations)}
