"""Keep a program's copy of its environment, which holds the run's secrets, out of the session's home.

A program may save its variables for its shell, and delete that file only on a clean exit. The directory is therefore a
link into the process's scratch directory. No snapshot contains that, and no later process can read it.
"""

from contextlib import suppress

from oah.adapters.agents.session_files import SessionFiles, remove_tree
from oah.core.model.sessions.settings_layout import SettingsLayout
from oah.files import operations

_VARIABLES = "shell_snapshots"
_SHELL_STATE = (_VARIABLES, "shell-snapshots")


def redirect_saved_variables(session: SessionFiles, layout: SettingsLayout) -> None:
    """Delete the copies of earlier processes, and send the next one to the scratch directory. Raises OSError."""
    remove_saved_variables(session, layout)
    if layout.format == "prefix_rules":
        session.scratch.file(f"{_VARIABLES}/.keep").create(b"")
        with suppress(NotADirectoryError):  # See `is_outside_home`.
            session.home.file(f"{layout.directory}/{_VARIABLES}").link_to(str(session.scratch.root / _VARIABLES))


def remove_saved_variables(session: SessionFiles, layout: SettingsLayout) -> None:
    """Delete the shell state that a program has left in the home, or the link to it."""
    for name in _SHELL_STATE:
        with suppress(OSError):
            session.home.file(f"{layout.directory}/{name}").link_to("")
            session.home.call(remove_tree, f"{layout.directory}/{name}")


def is_outside_home(session: SessionFiles, layout: SettingsLayout) -> bool:
    """Return whether a variable or a link moves the program's directory to one that OAH must not change."""
    if session.spec.user is None and (layout.variable in session.spec.env or "HOME" in session.spec.env):
        return True
    try:
        session.home.call(operations.measure, f"{layout.directory}/{_VARIABLES}")
    except OSError as error:
        return isinstance(error, NotADirectoryError)
    return False
