"""Track whether the program still shows the question that suspended a turn.

Dialogs are compared by structure instead of exact text, so a countdown does not turn a dialog into a new question. See
`oah/core/dialogue/screens/dialog_identity.py`.
"""

import time
from datetime import timedelta

from oah.adapters.agents.terminal.screen_terminal import ScreenTerminal
from oah.core.dialogue.screens import dialog_identity
from oah.core.dialogue.screens.classify import Dialog, ScreenClassification, ScreenState, is_dialog_still_shown
from oah.core.model.runs.question import Question
from oah.core.policy.runs.auto_answer import UNKNOWN

MAX_UNPROMPTED_CHANGES = 3
"""Maximum consecutive resumptions of a turn because its dialog changed under the same name without a key press.

After that, the question stays pending until the dialog closes or is answered. If the dialog no longer matches when the
answer arrives, the question is asked again.
"""


class PendingQuestion:
    """The question that a turn is waiting on.

    The thread that drives the turn calls `track`. Any thread may call `is_pending` while the turn is suspended.
    """

    def __init__(self, screen: ScreenTerminal) -> None:
        self.question: Question | None = None
        self.dialog: Dialog | None = None
        """The dialog as last seen, or None if no profile rule recognises the screen."""
        self._screen = screen
        self._name: str | None = None
        self._shape = dialog_identity.DialogFingerprint(())
        """Shape of the whole screen, compared when no dialog was recognised."""
        self._changes = -1
        """The emulator's change counter when the question was last confirmed."""
        self._asked_at = 0.0
        self._seen_at = 0.0
        """Monotonic time at which the dialog was last seen."""
        self._unprompted_changes = 0
        """Number of consecutive dialog changes without a key press."""
        self._resumed = False

    def track(self, dialog: Dialog | None) -> None:
        """Start tracking the dialog on screen. It becomes a question unless a policy answers it."""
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
        """Record that the turn resumed without OAH typing an answer."""
        self._resumed = True

    def is_pending(self) -> bool:
        """Return whether the question should stay pending.

        A dialog that keeps changing by itself eventually counts as unchanged. Otherwise a countdown in an unrecognised
        format would raise new questions forever.
        """
        if self.question is None or self.matches_screen():
            return True
        return (
            self._unprompted_changes >= MAX_UNPROMPTED_CHANGES and _dialog_name(self._screen.classify()) == self._name
        )

    def matches_screen(self) -> bool:
        """Return whether an answer to the question still applies to the screen.

        A match becomes the baseline for the next comparison, because a countdown may only decrease.
        """
        now, changes = time.monotonic(), self._screen.model.changes
        if changes == self._changes:
            self._seen_at = now
            return True
        reading = self._screen.classify()
        elapsed = timedelta(seconds=now - self._seen_at)
        if not is_dialog_still_shown(self.dialog, reading, passed=elapsed):
            return False
        if self.dialog is None:
            return dialog_identity.matches_with_typing(self._shape, self._screen_shape(), passed=elapsed)
        if not self.dialog.free:
            self.dialog, self._seen_at, self._changes = reading.dialog, now, changes
        return True

    def _screen_shape(self) -> dialog_identity.DialogFingerprint:
        return dialog_identity.fingerprint_dialog([line for line in self._screen.capture().lines if line.strip()])

    def _was_key_pressed(self) -> bool:
        """Return whether OAH or an attached user has pressed a key since the question appeared."""
        return max(self._screen.key_at, self._screen.terminal.pressed_at) > self._asked_at


def _dialog_name(reading: ScreenClassification) -> str | None:
    """Return the dialog's name, `UNKNOWN` for an unrecognised screen, or None if there is no question."""
    if reading.dialog is not None:
        return reading.dialog.name
    return UNKNOWN if reading.condition is ScreenState.UNRECOGNISED else None
