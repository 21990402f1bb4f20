"""Find the error codes and their HTTP statuses in the source, and add each code's meaning."""

import ast
import re
import tomllib
from pathlib import Path

from oah import errors
from oah.api.problems import _STATUS
from oah.core.model.runs.error_owners import FAULTS
from oah.core.model.runs.timeout import TimeoutReason
from tests.support.source import dotted, python, tree

CODE_PARAMETERS = ("code", "error_code")
MESSAGE_PARAMETERS = ("message", "error_message", "detail", "reason")
GUIDE = Path(__file__).with_name("error_guide.toml")


def error_codes():
    """Return a row for each code: the code, its HTTP statuses, its owner and its meaning."""
    guide = tomllib.loads(GUIDE.read_text())
    statuses = {str(reason): set() for reason in TimeoutReason}
    for kind in vars(errors).values():
        if isinstance(kind, type) and issubclass(kind, errors.OahError) and "code" in vars(kind):
            statuses[kind.code] = _statuses(kind.__name__)
    for code, callee in _uses():
        statuses.setdefault(code, set()).update(_statuses(callee))
    assert not (missing := sorted(statuses.keys() - guide.keys())), f"describe {missing} in {GUIDE}"
    assert not (missing := sorted(guide.keys() - FAULTS.keys())), f"give {missing} an owner in error_owners.py"
    return [
        [f"`{code}`", ", ".join(sorted(statuses.get(code, ()))) or "-", FAULTS[code].owner.value, guide[code]]
        for code in sorted(guide)
    ]


def _uses():
    modules = [tree(path) for path in sorted(python()) if not {"testing", "gateway"} & set(path.parts[-3:])]
    signatures = {"RunError": ["code", "message"]}
    constants = {}
    for module in modules:
        constants |= _assignments(module.body)
        for node in ast.walk(module):
            if isinstance(node, ast.FunctionDef):
                names = [each.arg for each in node.args.args if each.arg != "self"]
                # A numeric code belongs to JSON-RPC.
                texts = {each.arg for each in node.args.args if dotted(each.annotation) != "int"}
                if texts & set(CODE_PARAMETERS) and set(names) & set(MESSAGE_PARAMETERS):
                    signatures[node.name] = names
    for module in modules:
        known = {name: value for name, value in (constants | _assignments(module.body)).items() if name.isupper()}
        functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef)]
        for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
            callee = (dotted(call.func) or "").rpartition(".")[2]
            arguments = dict(zip(signatures.get(callee, ["message"]), call.args, strict=False))
            arguments |= {each.arg: each.value for each in call.keywords}
            if code := _first(arguments, CODE_PARAMETERS):
                enclosing = [each for each in functions if each.lineno <= call.lineno <= each.end_lineno]
                for names in _bindings(enclosing, known):
                    kind = dotted(names[callee]) if callee in names else callee
                    yield from ((text, kind or callee) for text in _texts(code, known | names))


def _bindings(functions, constants):
    """Yield the possible values of the functions' variables: defaults, assignments, and rows of constant tables."""
    yield {}
    for node in (node for function in functions for node in ast.walk(function)):
        match node:
            case ast.arguments():
                pairs = [
                    *zip(reversed(node.args), reversed(node.defaults), strict=False),
                    *zip(node.kwonlyargs, node.kw_defaults, strict=True),
                ]
                yield {parameter.arg: default for parameter, default in pairs if default}
            case ast.Assign(targets=[ast.Name(id=name)], value=value):
                yield {name: value}
            case ast.Assign(targets=[ast.Tuple(elts=targets)], value=table):
                yield from _rows(targets, table, constants)
            case ast.For(target=ast.Tuple(elts=targets), iter=table):
                yield from _rows(targets, table, constants)


def _rows(targets, table, constants):
    """Match the targets with each tuple of their length in an expression, or in the constants that it names."""
    for node in ast.walk(table):
        if isinstance(node, ast.Tuple) and len(node.elts) == len(targets):
            yield {dotted(target): value for target, value in zip(targets, node.elts, strict=True)}
        elif isinstance(node, ast.Name) and node.id in constants:
            yield from _rows(targets, constants[node.id], _without(constants, node.id))


def _without(names, name):
    return {key: value for key, value in names.items() if key != name}


def _first(arguments, names):
    return next((arguments[name] for name in names if name in arguments), None)


def _assignments(nodes):
    plain = {dotted(node.targets[0]) or "": node.value for node in nodes if isinstance(node, ast.Assign)}
    annotated = {dotted(node.target) or "": node.value for node in nodes if isinstance(node, ast.AnnAssign)}
    return {name: value for name, value in (plain | annotated).items() if value}


def _texts(node, names):
    match node:
        case ast.Constant(value=str(value)) if re.fullmatch(r"[a-z_]+", value):
            return [value]
        case ast.IfExp():
            return _texts(node.body, names) + _texts(node.orelse, names)
        case ast.Name(id=name) if name in names:
            return _texts(names[name], _without(names, name))
    return []


def _statuses(class_name):
    kind = getattr(errors, class_name, None)
    return set([str(status) for base, status in _STATUS if isinstance(kind, type) and issubclass(kind, base)][:1])
