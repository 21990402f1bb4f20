"""Find the error codes and their HTTP statuses in the source, and add each code's meaning."""

import ast
import re
import tomllib
from pathlib import Path

from oah import errors
from oah.api.problems import _STATUS
from oah.core.model.timeout import TimeoutReason
from tests.support.source import dotted, python, tree

CODE_PARAMETERS = ("code", "error_code")
MESSAGE_PARAMETERS = ("message", "error_message", "detail", "reason")
GUIDE = Path(__file__).with_name("error_guide.toml")


def error_codes():
    """Return a row for each code: the code, its HTTP statuses and its meaning."""
    guide = tomllib.loads(GUIDE.read_text())
    statuses = {str(reason): set() for reason in TimeoutReason}
    for kind in vars(errors).values():
        if isinstance(kind, type) and issubclass(kind, errors.OahError) and "code" in vars(kind):
            statuses[kind.code] = _statuses(kind.__name__)
    for code, callee in _uses():
        statuses.setdefault(code, set()).update(_statuses(callee))
    assert not (missing := sorted(statuses.keys() - guide.keys())), f"describe {missing} in {GUIDE}"
    return [[f"`{code}`", ", ".join(sorted(statuses.get(code, ()))) or "-", guide[code]] for code in sorted(guide)]


def _uses():
    modules = [tree(path) for path in sorted(python()) if not {"testing", "gateway"} & set(path.parts[-3:])]
    signatures = {"RunError": ["code", "message"]}
    constants = {}
    for module in modules:
        constants |= _assignments(module.body)
        for node in ast.walk(module):
            if isinstance(node, ast.FunctionDef):
                names = [each.arg for each in node.args.args if each.arg != "self"]
                if set(names) & set(CODE_PARAMETERS) and set(names) & set(MESSAGE_PARAMETERS):
                    signatures[node.name] = names
    for module in modules:
        assigned = [node for node in ast.walk(module) if isinstance(node, ast.Assign)]
        for call in (node for node in ast.walk(module) if isinstance(node, ast.Call)):
            callee = (dotted(call.func) or "").rpartition(".")[2]
            arguments = dict(zip(signatures.get(callee, ["message"]), call.args, strict=False))
            arguments |= {each.arg: each.value for each in call.keywords}
            if code := _first(arguments, CODE_PARAMETERS):
                nearby = sorted(
                    (node for node in assigned if 0 < call.lineno - node.lineno < 8), key=lambda n: n.lineno
                )
                names = {name: value for name, value in constants.items() if name.isupper()} | _assignments(nearby)
                if re.fullmatch(r"[a-z_]+", text := _text(code, names)):
                    yield text, callee


def _first(arguments, names):
    return next((arguments[name] for name in names if name in arguments), None)


def _assignments(nodes):
    return {dotted(node.targets[0]) or "": node.value for node in nodes if isinstance(node, ast.Assign)}


def _text(node, names):
    match node:
        case ast.Constant(value=str(value)):
            return value
        case ast.Name(id=name):
            return _text(names.get(name), {})
    return ""


def _statuses(class_name):
    kind = getattr(errors, class_name, None)
    return set([str(status) for base, status in _STATUS if isinstance(kind, type) and issubclass(kind, base)][:1])
