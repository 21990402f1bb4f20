"""The keys of the tables that describe a full-screen program."""

from collections.abc import Mapping, Sequence
from typing import Any

from pydantic import Field

from oah.core.dialogue.config.fields import NonEmpty, Selector, SomeStrings, Strings
from oah.core.model.runs.question import DialogKind
from oah.core.parsing.validation import Schema


class ComposerTable(Schema):
    """The program's input box."""

    start: NonEmpty
    """Pattern for the box's first line. Group 1 is the typed text."""
    never: str = ""
    """Pattern that excludes false matches of `start`."""
    above: str = ""
    """Top border."""
    end: str = ""
    """Bottom border."""
    until: str = ""
    """Without `end`, a blank line or this pattern ends the box."""
    hints: Strings = ()
    """Text that the empty box shows."""
    footer: int = 4
    """Maximum number of non-blank lines below the box."""
    at_cursor: bool = False
    """The box is a plain prompt on the cursor's line."""
    paragraphs: bool = False
    """Without `end`, the box continues across blank lines to the cursor."""
    stacked: bool = False
    """Every line of the box matches `start`."""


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
    """Pattern for every line between the borders."""
    end: str = ""
    """Bottom border."""
    at_cursor: bool = False
    """The dialog is only the cursor's line."""
    choice: str = ""
    """Captures a choice's key and label. By default, a menu is detected."""
    offers: Mapping[str, str] = {}
    """Choices as `KEY = LABEL`, if the dialog does not list them."""
    keys: Mapping[str, str] = {}
    """Keystrokes that select a choice, by its key or by `LABEL PREFIX*`."""
    free: bool = False
    """Any text is an answer."""
    other: str = ""
    """Label of the menu entry that takes free text."""
    ticks: Strings = ()
    """Animated lines, whose changes do not make a new question."""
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
    """Characters that start a command of the program, such as `/`."""
    guard: str = ""
    """Prefix that makes such a prompt plain text. Without any prefix, the prompt is refused."""
    guards: Mapping[str, str] = {}
    """Prefixes to use instead of `guard`, by a pattern for the prompt."""
    words: Strings = ()
    """Whole prompts that are commands, such as `exit`."""
    pad: str = ""
    """Pattern for prompts that get a final space, so that the submit key does not autocomplete them."""
    placeholders: Strings = ()
    """Patterns for the summary that replaces a large paste. Group 1 is its size."""
    multiline: bool = False
    """Allow newlines outside a paste."""
    blind: bool = False
    """Submit even if the text does not appear in an input box."""
    window_seconds: float = 5
    """How long to wait for the text to appear."""
    patience_seconds: float = 10
    """How long to wait while an attached user's unsent text is in the box."""


class ReplyTable(Schema):
    """How a reply is read if there is no log."""

    echo: str = ""
    """The echoed prompt."""
    begin: str = ""
    """First line."""
    noise: Strings = ()
    """Lines to drop."""
    stop: Strings = ()
    """Lines that end the reply."""
    trim: str = ""
    """Group 1 is the part of a line to keep."""


class ScreenTable(Schema):
    """How the screen is read."""

    composer: ComposerTable = Field(default={}, validate_default=True)
    """The input box."""
    dialogs: Sequence[DialogTable] = ()
    """The known dialogs."""
    submit: SubmitTable = Field(default_factory=SubmitTable)
    """How a prompt is typed."""
    reply: ReplyTable = Field(default_factory=ReplyTable)
    """How a reply is read from the screen."""
    busy: Strings = ()
    """Lines shown during work."""
    busy_above: int | None = None
    """Maximum distance from a `busy` line down to the input box."""
    near: int = 24
    """Lines to search from the bottom."""
    menus: bool = False
    """Report unknown menus as questions."""
    idle_spinner: str = ""
    """Characters of an animation that continues while idle."""
    settle_seconds: float = 0.8
    """Time without output that ends a turn, once the program looks finished."""
    unseen_seconds: float = 10
    """Time without output that ends a turn, if the program gave no sign of working or finishing."""
    unknown_seconds: float | None = None
    """Time without output before an unknown screen becomes a question: 20, or 0 (never) for a plain prompt."""
    still_seconds: float = 0
    """Time without output before a screen with a `busy` line becomes a question."""
    banner: str = ""
    """Line that shows that startup is complete. Until it appears, OAH requires `unseen_seconds` without output."""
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
