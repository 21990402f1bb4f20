"""The keys of the tables that describe a full-screen program."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from pydantic import Field

from oah.core.dialogue.config.fields import NonEmpty, Selector, SomeStrings, Strings
from oah.core.model.question import DialogKind
from oah.core.parsing.validation import Schema


class ComposerTable(Schema):
    """The program's input box."""

    start: NonEmpty
    """Its first line. Group 1 is the text."""
    never: str = ""
    """Lookalikes of `start`."""
    above: str = ""
    """Top border."""
    end: str = ""
    """Bottom border."""
    until: str = ""
    """A bottom border that may be absent."""
    hints: Strings = ()
    """Text shown while it is empty."""
    footer: int = 4
    """Most lines below it."""
    at_cursor: bool = False
    """It is a plain prompt on the cursor's line."""
    paragraphs: bool = False
    """Without `end`, it continues across blank lines to the cursor."""
    stacked: bool = False
    """All of its lines match `start`."""


class DialogTable(Schema):
    """One dialog."""

    name: NonEmpty
    """Name of the question."""
    kind: DialogKind = Field(default=DialogKind.QUESTION, strict=False)
    """`login` and `fatal` fail the run."""
    lines: SomeStrings
    """Patterns that must all match."""
    top: str = ""
    """Top border."""
    inside: str = ""
    """Every line between the borders."""
    end: str = ""
    """Bottom border."""
    at_cursor: bool = False
    """It is only the cursor's line."""
    choice: str = ""
    """Captures a choice's key and label. By default, a menu is detected."""
    offers: Mapping[str, str] = {}
    """Fixed labels by key."""
    keys: Mapping[str, str] = {}
    """Input to type, by key or `LABEL PREFIX*`."""
    free: bool = False
    """Any text is an answer."""
    other: str = ""
    """Label of the menu entry that takes free text."""
    ticks: Strings = ()
    """Animated lines."""
    shortened: Strings = ()
    """Lines which show that text is hidden. The tool's input is then read from the log."""
    tool: str = ""
    """The tool whose logged input is added to the question."""


class SubmitTable(Schema):
    """How a prompt is typed."""

    key: str = "\r"
    """Submits the text."""
    clear: str = "\x15"
    """Clears a line."""
    commands: str = ""
    """First characters of commands."""
    guard: str = ""
    """Prefix that escapes them. Without it, such a prompt is refused."""
    guards: Mapping[str, str] = {}
    """Other prefixes, by a pattern for the prompt."""
    words: Strings = ()
    """Whole prompts that are commands."""
    pad: str = ""
    """Prompts that need a final space, so that the submit key accepts no completion."""
    placeholders: Strings = ()
    """Text shown for a paste. Group 1 is its size."""
    multiline: bool = False
    """Allow newlines outside a paste."""
    blind: bool = False
    """Submit without seeing the text."""
    window_seconds: float = 5
    """Wait for the text to appear."""
    patience_seconds: float = 10
    """Wait for a user's draft to go."""


class ReplyTable(Schema):
    """How a reply is read if there is no log."""

    echo: str = ""
    """The echoed prompt."""
    begin: str = ""
    """First line."""
    noise: Strings = ()
    """Lines to drop."""
    stop: Strings = ()
    """Lines that end it."""
    trim: str = ""
    """Group 1 is the part of a line to keep."""


class ScreenTable(Schema):
    """How the screen is read."""

    composer: ComposerTable = Field(default={}, validate_default=True)
    """The input box."""
    dialogs: Sequence[DialogTable] = ()
    """The known dialogs."""
    submit: SubmitTable = Field(default_factory=SubmitTable)
    """Typing."""
    reply: ReplyTable = Field(default_factory=ReplyTable)
    """Reading."""
    busy: Strings = ()
    """Lines shown during work."""
    busy_above: int | None = None
    """Most rows between such a line and the input box below it."""
    near: int = 24
    """Lines to search from the bottom."""
    menus: bool = False
    """Report unknown menus as questions."""
    idle_spinner: str = ""
    """Characters of an animation that continues while idle."""
    settle_seconds: float = 0.8
    """Quiet time that ends a turn after a sign of its end."""
    unseen_seconds: float = 10
    """Quiet time that ends a turn without one."""
    unknown_seconds: float | None = None
    """Quiet time before an unknown screen becomes a question: 20, or 0 (never) for a plain prompt."""
    still_seconds: float = 0
    """The same for a frozen busy line."""
    banner: str = ""
    """Line that must appear at startup, or else the wait is `unseen_seconds`."""
    ready_without: float = 60
    """Seconds until an unknown startup screen counts as ready."""


class HeadlessTable(Schema):
    """Adds the agent `NAME-headless`. Selectors such as `result if type=result` read its JSON output."""

    argv: SomeStrings
    """Command with `{input}`. The session's arguments replace `{arguments}` or are appended."""
    resume: Strings = ()
    """Command that resumes `{ref}`."""
    stdin: bool = False
    """Send the prompt on standard input."""
    env: Mapping[str, str] = {}
    """Further variables."""
    reply: Selector = ""
    """Selects the reply, unless `[signals]` has it. Default: all output."""
    ref: Selector = ""
    """Selects the conversation ID."""
    error: Selector = ""
    """Selects an error."""
    options: Mapping[str, Any] = {}
    """Replaces keys of `[options]`."""
