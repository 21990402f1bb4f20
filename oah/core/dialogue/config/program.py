"""The tables that prepare and check an agent program, whatever its driver."""

from collections.abc import Mapping
from typing import Annotated, Any, Literal

from pydantic import Field

from oah.core.dialogue.config.fields import HomePath, Strings, parse_table
from oah.core.parsing.validation import Schema


class StartFile(Schema):
    """A file that is created in the home before startup, unless it exists."""

    path: HomePath = Field(min_length=1)
    """Path below the home."""
    text: str = ""
    """Content, with `{cwd}`, `{home}`, `{env:NAME}`, `{env:NAME:DEFAULT}` and `{env_suffix:NAME}` (20 characters)."""
    if_env: str = ""
    """A variable that must be set."""
    follows_env: bool = False
    """Whether each start updates the `{env:NAME}` values, in the paragraphs of `text` that nobody has edited."""
    resume_from: str = Field(default="", pattern="^[^/]*$", description="a file name")
    """File in the working directory to copy instead when resuming."""
    replaces: str = ""
    """Content from an earlier profile. A file that still has it is updated."""


class UserSettingsTable(Schema):
    """The caller's settings, whose restrictions a private server applies."""

    format: Literal["permission_lists", "prefix_rules"]
    """`permissions` in `settings.json`, or `rules/*.rules` beside a `config.toml`."""
    directory: HomePath = Field(min_length=1)
    """The settings directory below the home."""
    variable: str
    """Variable that makes the program load another directory."""
    key: str
    """Variable with the provider's key."""
    endpoint: str
    """Variable with the provider's address."""
    env: Strings = ()
    """Further variables to pass with the proxy and certificates."""
    login: str = ""
    """File in the settings directory with the stored login."""
    login_variable: str = ""
    """Variable that names the login's directory. Without one, the agent's home gets a link to the file."""
    links: Strings = ()
    """Entries to link into the agent's home instead of passing `variable`."""
    headers: str = ""
    """Variable with further headers for the provider. Like a key, it is passed but not stored."""


class VersionTable(Schema):
    """The versions of the program that workers serve."""

    argv: Strings = ()
    """Prints the version."""
    known: Strings = ()
    """Prefixes of tested versions. Others must pass `[check]`."""
    oldest: str = Field(default="", pattern=r"^(\d+(\.\d+)*)?$", description="a version such as 2.1.0")
    """The oldest version that is served."""


class CheckTable(Schema):
    """Points the program at the mock model, with `{url}`, `{key}` and `{config}` (the directory of `files`)."""

    env: Mapping[str, str] = {}
    """Environment variables to set for the check."""
    files: Mapping[Annotated[str, Field(pattern="^[^/]+$")], str] = Field(
        default={}, description="a table of texts by plain file name"
    )
    """Configuration files."""
    compacts: bool = False
    """The program compacts its conversation after a 400 error, so the check tests error reporting with a 401."""


def parse_start_files(tables: Mapping[str, Any], *, source: str) -> tuple[StartFile, ...]:
    """Parse the `[[files]]` tables. Raises InvalidRequest `invalid_profile`."""
    files = enumerate(tables.get("files", ()))
    return tuple(parse_table(StartFile, file, f"files[{index}]", source) for index, file in files)
