"""A docstring that says "See `a.b.C`" names something that exists."""

import re

from tests.support.source import PACKAGE, name, python

POINTER = re.compile(r"[Ss]ee `?(?:oah\.)?((?:ports|core|services|adapters|worker|runtime|bootstrap)(?:\.\w+)+)")


def exists(dotted):
    path, parts = PACKAGE, dotted.split(".")
    while parts and (path / parts[0]).is_dir():
        path /= parts.pop(0)
    if not parts:
        return True
    module = path / f"{parts.pop(0)}.py"
    return module.is_file() and all(re.search(rf"\b{part}\b", module.read_text()) for part in parts)


def test_pointers_name_existing_modules():
    pointers = ((path, found) for path in python(PACKAGE) for found in POINTER.findall(path.read_text()))
    assert [f"{name(path)}: {found}" for path, found in pointers if not exists(found)] == []
