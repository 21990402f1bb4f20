"""Fill the client's wheel with its public modules and every module of OAH that they import."""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PUBLIC_MODULES = ("oah.client", "oah.errors", "oah.testing.stand_in")
DATA_FILES = ("oah/py.typed", "oah/testing/stand_in.toml")


class ClientModules(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        root = Path(self.root).resolve().parents[1]
        for path in (*find_sources(root), *(root / name for name in DATA_FILES)):
            build_data["force_include"][str(path)] = path.relative_to(root).as_posix()


def find_sources(root: Path) -> list[Path]:
    """Follow the imports, including those inside functions and those for type checkers."""
    found: set[Path] = set()
    pending = list(PUBLIC_MODULES)
    while pending:
        parts = pending.pop().split(".")
        if parts[0] != "oah":
            continue
        pending.append(".".join(parts[:-1]))
        for path in (root.joinpath(*parts, "__init__.py"), root.joinpath(*parts).with_suffix(".py")):
            # Some file systems would find `client.py` for the class `Client`.
            if path not in found and path.is_file() and path.name in {each.name for each in path.parent.iterdir()}:
                found.add(path)
                pending += list_imports(path)
    return sorted(found)


def list_imports(path: Path) -> Iterator[str]:
    """Yield the full name of everything that a file imports."""
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (each.name for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{each.name}" for each in node.names)
