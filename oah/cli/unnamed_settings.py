"""Report an `oah.toml` in the current directory that `OAH_CONFIG` does not name, and that is therefore not read."""

import os
import shlex

from oah.cli.errors import print_warning
from oah.core.parsing.values import unquote
from oah.errors import InvalidRequest

_FILE = "oah.toml"


def warn_of_unnamed_file() -> None:
    """Say on standard error that the file is ignored, if there is one."""
    if path := _find_unnamed_file():
        print_warning(f"{_FILE} is ignored; {_describe_naming(path)}")


def refuse_unnamed_file() -> None:
    """Raise InvalidRequest if there is such a file. Without its settings, a server would open other stores."""
    if path := _find_unnamed_file():
        raise InvalidRequest(
            f"cannot start beside an {_FILE} that OAH_CONFIG does not name",
            code="invalid_settings",
            hint=f"{_describe_naming(path)} ; to start without it, set OAH_CONFIG={os.devnull}",
        )


def _find_unnamed_file() -> str | None:
    is_unnamed = not unquote(os.environ.get("OAH_CONFIG", "")) and os.path.isfile(_FILE)
    return os.path.abspath(_FILE) if is_unnamed else None


def _describe_naming(path: str) -> str:
    """Return advice with an absolute path. A relative one would also name the file of every other directory."""
    return f"if it is yours, run: export OAH_CONFIG={shlex.quote(path)}"
