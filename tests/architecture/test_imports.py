"""Check that the import contracts in pyproject.toml detect violations. `make lint` runs them on the real tree."""

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.support.source import PACKAGE, ROOT, name, nodes, pyproject, python, tree

LINT = Path(sys.executable).parent / "lint-imports"


def _lint(folder: Path) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(folder), "COLUMNS": "200", "NO_COLOR": "1"}
    return subprocess.run(
        [str(LINT), "--no-logo", "--no-cache"], cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


PLANTED = {
    "core/model/planted.py": ("import time\n", "core is pure"),
    "core/policy/planted.py": ("import redis\n", "redis is imported only by adapters/redis"),
    "api/planted.py": ("import oah.worker\n", "every top-level package"),
    "services/planted.py": ("import oah.adapters.sql\n", "every top-level package"),
    "worker/planted.py": ("import oah.adapters.sql\n", "processes receive adapters"),
    "adapters/sql/planted.py": (
        "import psutil\nimport oah.adapters.redis\n",
        "psutil and cryptography are imported only by adapters/system",
    ),
    "ports/planted.py": ("import threading\n", "ports import only"),
    "runtime/planted.py": ("import prometheus_client\n", "prometheus_client is imported only by"),
    "controller/planted.py": ("import oah.bus\n", "the base reaches no feature"),
    "bootstrap/planted.py": ("import oah.features.bus.routes\n", "only bootstrap/features.py"),
    "features/watches/services/planted.py": ("import oah.features.changes.routes\n", "every feature is listed"),
    "features/schedules/helpers.py": ("", "a feature has only the standard modules"),
    "features/bus/services/planted.py": ("import threading\n", "a feature's services do I/O"),
    "features/changes/rules/planted.py": ("import oah.ports.clock\n", "a feature's model and rules"),
}


def test_contracts_detect_injected_violations(tmp_path: Path) -> None:
    shutil.copytree(PACKAGE, tmp_path / "oah", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    for file, (text, _) in PLANTED.items():
        (tmp_path / "oah" / file).write_text(text)
    (tmp_path / "oah" / "attic").mkdir()
    (tmp_path / "oah" / "attic" / "__init__.py").write_text("")
    answer = _lint(tmp_path)
    assert answer.returncode != 0
    broken = set(re.findall(r"^(.*) BROKEN\b", answer.stdout, flags=re.M))
    for file, (_, contract) in PLANTED.items():
        assert any(line.startswith(contract) for line in broken), f"{file} broke nothing named {contract!r}: {broken}"
    assert any(line.startswith("adapters do not import each other") for line in broken), broken
    assert "oah.attic" in answer.stdout, "a new top-level package must be given a layer"


def _imported(path: Path) -> set[str]:
    found = set()
    for node in nodes(tree(path)):
        if isinstance(node, ast.Import):
            found |= {alias.name.split(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            found.add(node.module.split(".")[0])
    return found


def test_every_third_party_library_has_import_contract() -> None:
    contracts = pyproject()["tool"]["importlinter"]["contracts"]
    housed = {module for one in contracts if one["id"].startswith("home-") for module in one["forbidden_modules"]}
    homeless = {
        (name(path), module)
        for path in python()
        for module in _imported(path) - sys.stdlib_module_names - {"oah"} - housed
    }
    assert not homeless, "add an import contract home-… for this library to pyproject.toml"


# Modules allowed to import dynamically, with the reason.
BY_NAME = {
    "oah/cli/preloader/fork_server.py": "a warm process has what others need at once or soon, and uses nothing of it"
}


def test_imports_are_absolute_and_static() -> None:
    for path in python():
        for node in nodes(tree(path)):
            assert not (isinstance(node, ast.ImportFrom) and node.level), f"{name(path)}:{node.lineno} relative import"
        by_name = re.search(r"\b(__import__|import_module)\(", path.read_text()) is not None
        assert by_name == (name(path) in BY_NAME), f"{name(path)} hides an import"


def test_core_uses_no_clock_or_io() -> None:
    forbidden = {"now", "today", "utcnow", "open", "print", "input", "exec", "eval", "urandom"}
    rules = [path for path in python() if {"rules", "model.py", "frames.py"} & set(path.relative_to(PACKAGE).parts)]
    for path in {*python(PACKAGE / "core"), *(each for each in rules if "adapters" not in each.parts)}:
        for node in nodes(tree(path)):
            if isinstance(node, ast.Call):
                called = node.func.attr if isinstance(node.func, ast.Attribute) else getattr(node.func, "id", "")
                assert called not in forbidden, f"{name(path)}:{node.lineno} calls {called}()"


def test_every_feature_is_wired() -> None:
    wiring = (PACKAGE / "bootstrap" / "features.py").read_text()
    for path in (PACKAGE / "features").glob("*/*.py"):
        if path.stem in {"routes", "duties", "process", "maintenance"}:
            assert re.search(rf"oah\.features\.{path.parent.name}(\.| import ){path.stem}\b", wiring), name(path)


RESOLVE_LAZY_IMPORTS = """
import importlib, sys, types

for name in sys.argv[1:]:
    for value in list(vars(importlib.import_module(name)).values()):
        if isinstance(value, types.LazyImportType):
            value.resolve()
"""


def test_every_lazy_import_resolves() -> None:
    """A cycle or a name that is missing at run time would otherwise fail only at its first use."""
    paths = (path for path in python() if re.search("^lazy ", path.read_text(), re.MULTILINE))
    modules = [name(path).removesuffix(".py").removesuffix("/__init__").replace("/", ".") for path in paths]
    assert "oah.bootstrap.features" in modules
    done = subprocess.run([sys.executable, "-c", RESOLVE_LAZY_IMPORTS, *modules], cwd=ROOT, capture_output=True)
    assert done.returncode == 0, done.stderr.decode()
