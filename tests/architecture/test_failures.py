"""Check that the documented failure scenarios refer to existing tests."""

import ast
import re

from tests.support.source import ROOT, python, tree

PAGE = ROOT / "docs" / "reference" / "failures.md"
INDEX = ROOT / "tests" / "scenarios.md"


def _tests() -> set[str]:
    return {
        node.name
        for path in python(ROOT / "tests")
        for node in ast.walk(tree(path))
        if isinstance(node, ast.FunctionDef) and node.name.startswith("test_")
    }


def test_every_test_of_the_table_exists() -> None:
    named = set(re.findall(r"`(test_\w+)`", INDEX.read_text()))
    assert len(named) > 30
    assert not sorted(named - _tests())


def test_every_documented_scenario_has_a_test() -> None:
    scenarios = set(re.findall(r"^\| (.*?\.) \|", PAGE.read_text(), re.MULTILINE))
    assert len(scenarios) >= 48
    assert not scenarios - set(re.findall(r"^\| (.*?) \| `test_", INDEX.read_text(), re.MULTILINE))
