"""Test that each part of a clone calls only its own shell functions, and that none is left over."""

import re
from pathlib import Path

import pytest

from oah.adapters.git.clone import shell
from oah.adapters.git.command import SCRIPTS

PACKAGE = Path(shell.__file__).parent
LIBRARIES = sorted(PACKAGE.glob("*.sh"))


def list_defined(*libraries):
    return {name for each in libraries for name in re.findall(r"(?m)^(\w+)\(\) [{(]", each.read_text())}


def read_code(path):
    """Return a library without comments and function headers, or the strings of a module's calls."""
    if path.suffix == ".sh":
        return re.sub(r"(?m)^\s*#.*|^\w+\(\)", "", path.read_text())
    return " ".join(re.findall(r"""(?<!")"[^"\n]+"(?!")|'[^'\n]+'""", path.read_text()))


SHARED = list_defined(SCRIPTS / "stage.sh", SCRIPTS / "trees.sh", PACKAGE / "files.sh")


@pytest.mark.parametrize("module", sorted(PACKAGE.glob("*.py")), ids=lambda each: each.name)
def test_module_calls_only_functions_that_it_loads(module):
    own = list_defined(*filter(Path.exists, [module.with_suffix(".sh")]))
    assert set(re.findall(r'\.call\(\s*"(\w+)"', module.read_text())) <= own | SHARED


@pytest.mark.parametrize("library", LIBRARIES, ids=lambda each: each.name)
def test_library_uses_no_function_of_another_part(library):
    foreign = list_defined(*LIBRARIES) - list_defined(library) - SHARED - {"log"}  # Git has that command too.
    used = set(re.findall(r"\w+", read_code(library) + read_code(library.with_suffix(".py"))))
    assert not foreign & used


@pytest.mark.parametrize("library", LIBRARIES, ids=lambda each: each.name)
def test_every_function_is_used(library):
    users = [*LIBRARIES, *PACKAGE.glob("*.py")] if library.stem == "files" else [library, library.with_suffix(".py")]
    assert list_defined(library) <= set(re.findall(r"\w+", " ".join(map(read_code, users))))


def test_one_function_wraps_gits_merge():
    libraries = [*LIBRARIES, *SCRIPTS.glob("*.sh")]
    assert [each.name for each in libraries if re.search(r"merge-recursive\b", read_code(each))] == ["trees.sh"]
