"""Drivers reach a session's files only through `oah.adapters.agents.session_files`."""

import ast

import pytest

from tests.support.source import PACKAGE, files, name, tree

PACKAGES = ("drivers", "logs", "protocol", "direct", "acp")
MODULES = {"glob", "shutil", "sqlite3", "subprocess", "tempfile"}
FUNCTIONS = {
    *(
        "open",
        "Tree",
        "ChosenDirectory",
        "FileIO",
        "os.open",
        "os.remove",
        "os.rename",
        "os.link",
        "os.symlink",
        "os.truncate",
    ),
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


HOME_EXCEPTIONS = {
    "These manage the worker's own directories, and the records beside a session's, which no agent can write.": """
        checkpoints.py cleanup.py directory.py session_trees.py setup_entries.py spare_directories.py spare_storage.py
        snapshots/index.py snapshots/shared_bases.py start_stamp.py
    """,
    "These walk, delete or assign whole trees without following links. The primitives handle one entry at a time.": """
        layout.py snapshots/scan.py snapshots/writer.py workdir/agent_user.py
    """,
    "These build or repair a tree while no process of its session runs, and must restore links and modes.": """
        archive.py pending_setup.py repairs.py setup_cache.py shared_checkouts.py snapshots/overlay.py
        snapshots/reader.py snapshots/removal.py snapshots/stored_index.py snapshots/substitutes.py
    """,
    "This reads an archive from the blob store, not a directory.": "workdir/archived.py",
    "This reads a descriptor that a sandbox has opened. Without a sandbox, only its own check hides OAH's data.": """
        workdir/local.py
    """,
    "This runs `stat` on a directory that a `Tree` has checked, because Python cannot read its time of creation.": """
        uv_builds.py
    """,
}


GIT_EXCEPTIONS = {
    "These use the worker's own caches, scripts and temporary files, which no agent can write.": """
        cache.py child_checkout.py clone/signing.py command.py secret_scan.py touched_files.py transport.py
        tree_reader.py
    """,
    "These build a directory before it is given to a session, or move it into place while no process of it runs.": """
        checkouts.py remote.py spare_checkouts.py
    """,
    "These keep records beside a session's directory, and only test whether paths inside it exist.": """
        diffs.py mirrors.py staging.py
    """,
    "These test whether paths exist, and set the timestamp of a new checkout's index.": "clone/files.py clone/setup.py",
    "This reads the system's git configuration, which no agent can write.": "filter_environment.py",
    "This also reads a snapshot's git state, which is unpacked while no process of its session runs.": "worktree.py",
    "This reads the configuration of the worker's user, outside any repository.": "user_config.py",
    "This repairs links for a user's own command, while no process of the session runs.": "worktree_links.py",
}


@pytest.mark.parametrize(
    ("package", "exceptions"), [("homes", HOME_EXCEPTIONS), ("git", GIT_EXCEPTIONS)], ids=["homes", "git"]
)
def test_adapter_has_no_other_file_access(package, exceptions):
    root = PACKAGE / "adapters" / package
    direct = [
        str(path.relative_to(root))
        for path in files(".py", under=root)
        if set(list_file_access(tree(path))) - {"Tree", "ChosenDirectory", *PATH_IMPORTS}
    ]
    assert sorted(direct) == sorted(" ".join(exceptions.values()).split())
