"""Enforce size limits for modules, scripts and functions."""

import ast
import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.source import PACKAGE, ROOT, files, name, python, tree

MODULE_LINES = 750
TEST_LINES = 1000
LUA_LINES = 120

# Functions allowed to exceed 40 statements or complexity 8, such as parsers and state machines. At most ten, each with
# a reason here and a lint suppression at its definition.
EXCEPTIONS: dict[str, str] = {"oah/adapters/sql/store.py::__init__": "one assignment per repository and no logic"}

BANNED = {"utils", "util", "helpers", "helper", "common", "manager", "managers", "misc"}


@pytest.mark.parametrize(
    ("folder", "limit"), [("oah", MODULE_LINES), ("benchmarks", MODULE_LINES), ("tests", TEST_LINES)]
)
def test_modules_are_short(folder: str, limit: int) -> None:
    if not (ROOT / folder).exists():
        return
    long = {
        name(path): lines for path in python(ROOT / folder) if (lines := len(path.read_text().splitlines())) > limit
    }
    assert not long


def test_scripts_are_short() -> None:
    long = {name(path): lines for path in files(".lua") if (lines := len(path.read_text().splitlines())) > LUA_LINES}
    assert not long


def _function_at(path: Path, line: int) -> str:
    for node in ast.walk(tree(path)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            first = min([node.lineno, *(one.lineno for one in node.decorator_list)])
            if first <= line <= node.body[0].lineno:
                return node.name
    return f"line {line}"


def test_functions_meet_size_limits_unless_exempt() -> None:
    ruff = [
        sys.executable,
        "-m",
        "ruff",
        "check",
        "--select",
        "C901,PLR0915",
        "--ignore-noqa",
        "--output-format",
        "json",
    ]
    answer = subprocess.run([*ruff, str(PACKAGE)], cwd=ROOT, capture_output=True, text=True, check=False)
    found = {}
    for finding in json.loads(answer.stdout):
        path = Path(finding["filename"])
        found[f"{name(path)}::{_function_at(path, finding['location']['row'])}"] = finding["message"]
    assert found.keys() == EXCEPTIONS.keys(), {key: found.get(key) for key in found.keys() ^ EXCEPTIONS.keys()}


def test_the_list_of_exceptions_is_short() -> None:
    assert len(EXCEPTIONS) <= 10


def test_module_names_are_not_generic() -> None:
    for path in files(".py", ".lua"):
        parts = {part.strip("_") for part in path.relative_to(ROOT).with_suffix("").parts}
        assert not parts & BANNED, name(path)
