"""The question that a turn was left with: does the program still ask it?

Judged on the dialog, not on the question's text: what ticks in it is none of what it asks (core/dialogue/ticking.py).
"""

from __future__ import annotations

import time
from datetime import timedelta

from oah.adapters.pty.screen_terminal import ScreenTerminal
from oah.core.dialogue import ticking
from oah.core.dialogue.reading import Dialog, ScreenClassification, ScreenState, is_dialog_still_shown
from oah.core.model.question import Question
from oah.core.policy.answers import UNKNOWN

MAX_UNPROMPTED_CHANGES = 3
"""So many times a turn is left and gone on with because its dialog became another of its name with no key pressed;
then the question stays until the dialog has gone or somebody answers, and what does not fit is asked about anew."""


class PendingQuestion:
    """`put` by whoever drives the turn; `asks` from any thread while nobody does."""

    def __init__(self, screen: ScreenTerminal) -> None:
        self.question: Question | None = None
        self.dialog: Dialog | None = None
        """As it was seen last; None where no rule knows what is asked."""
        self._screen = screen
        self._name: str | None = None
        self._shape = ticking.DialogFingerprint(())
        """Of the whole screen, where no rule knows what is asked."""
        self._changes = -1
        """What the screen had changed when it asked, or was seen to ask the same."""
        self._asked_at = 0.0
        self._seen_at = 0.0
        """When the dialog was seen last."""
        self._unprompted_changes = 0
        """How often in a row its dialog became another one while nobody pressed a key."""
        self._resumed = False

    def track(self, dialog: Dialog | None) -> None:
        """What it asks now; a question may come of it, unless a policy answers."""
        name = UNKNOWN if dialog is None else dialog.name
        if name != self._name or self._was_key_pressed():
            self._unprompted_changes = 0
        elif self._resumed:
            self._unprompted_changes += 1
        self._resumed = False
        self.dialog, self._name, self._shape = dialog, name, self._screen_shape()
        self._changes, self._asked_at = self._screen.model.changes, time.monotonic()
        self._seen_at = self._asked_at

    def mark_resumed(self) -> None:
        """The turn goes on though nobody has answered through us."""
        self._resumed = True

    def is_pending(self) -> bool:
        """Whether the question is to stay: a program that counts in a form that nobody knows is not asked about for
        ever."""
        if self.question is None or self.matches_screen():
            return True
        return (
            self._unprompted_changes >= MAX_UNPROMPTED_CHANGES and _dialog_name(self._screen.classify()) == self._name
        )

    def matches_screen(self) -> bool:
        """Whether an answer to it would be one to what the screen shows. What is seen last is what is compared next: a
        countdown only goes down."""
        now, changes = time.monotonic(), self._screen.model.changes
        if changes == self._changes:
            self._seen_at = now
            return True
        reading = self._screen.classify()
        elapsed = timedelta(seconds=now - self._seen_at)
        if not is_dialog_still_shown(self.dialog, reading, passed=elapsed):
            return False
        if self.dialog is None:
            return ticking.matches_with_typing(self._shape, self._screen_shape(), passed=elapsed)
        if not self.dialog.free:
            self.dialog, self._seen_at, self._changes = reading.dialog, now, changes
        return True

    def _screen_shape(self) -> ticking.DialogFingerprint:
        return ticking.fingerprint_dialog([line for line in self._screen.capture().lines if line.strip()])

    def _was_key_pressed(self) -> bool:
        """Whether a key was pressed since it asked, by us or by somebody at the terminal."""
        return max(self._screen.key_at, self._screen.terminal.pressed_at) > self._asked_at


def _dialog_name(reading: ScreenClassification) -> str | None:
    """Of what is asked; None: nothing."""
    if reading.dialog is not None:
        return reading.dialog.name
    return UNKNOWN if reading.condition is ScreenState.UNRECOGNISED else None
