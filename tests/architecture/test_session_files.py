"""Drivers reach a session's files only through `oah.adapters.agents.session_files`."""

import ast

import pytest

from tests.support.source import PACKAGE, files, name, tree

PACKAGES = ("drivers", "logs", "protocol", "direct", "acp")
MODULES = {"glob", "shutil", "sqlite3", "subprocess", "tempfile"}
FUNCTIONS = {
    *("open", "Tree", "Place", "FileIO", "os.open", "os.remove", "os.rename", "os.link", "os.symlink", "os.truncate"),
    *("os.path.exists", "os.path.getsize", "os.path.realpath", "os.walk", "os.access", "os.chown"),
}
METHODS = {
    *("chmod", "glob", "is_dir", "is_file", "isdir", "isfile", "islink", "iterdir", "lexists", "listdir", "lstat"),
    *("makedirs", "mkdir", "mkfifo", "read_bytes", "read_text", "readlink", "rglob", "rmdir", "scandir", "stat"),
    *("symlink_to", "touch", "unlink", "write_bytes", "write_text"),
}
PATH_IMPORTS = {"pathlib.Path"}
"""A `Path` can also `open` itself. `PurePath` cannot."""
EXCEPTIONS = {
    # The pipes are created in a new scratch directory, before any program of the session can reach it.
    "protocol/pipes.py": {"os.mkfifo", "os.open", "FileIO"},
    # These name the worker's own directories for the sandbox.
    "drivers/base.py": {"pathlib.Path"},
    # `PurePath.as_uri` is deprecated.
    "drivers/attachments.py": {"pathlib.Path"},
}


def list_file_access(module):
    for node in ast.walk(module):
        match node:
            case ast.Import(names=names):
                yield from (each.name for each in names if each.name in MODULES)
            case ast.ImportFrom(module=source, names=names):
                imported = (f"{source}.{each.name}" for each in names)
                yield from (each for each in imported if source in {*MODULES, "os", "os.path"} or each in PATH_IMPORTS)
            case ast.Call(func=function):
                called = ast.unparse(function)
                if called in FUNCTIONS or (isinstance(function, ast.Attribute) and function.attr in METHODS):
                    yield called


@pytest.mark.parametrize("package", PACKAGES)
def test_package_has_no_other_file_access(package):
    root = PACKAGE / "adapters/agents"
    found = {
        name(path): set(list_file_access(tree(path))) ^ EXCEPTIONS.get(str(path.relative_to(root)), set())
        for path in files(".py", under=root / package)
    }
    assert {path: calls for path, calls in found.items() if calls} == {}
