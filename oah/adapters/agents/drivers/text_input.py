"""Send text to a full-screen program: write it once, submit it when it appears, and confirm that it was accepted."""

import time
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta

from oah.adapters.agents.terminal.screen_terminal import PUMP_INTERVAL, ScreenTerminal
from oah.core.dialogue.input import injection
from oah.core.dialogue.input.injection import InjectionEnded, InjectionPlan, InjectionState, Phase, ScreenObservation
from oah.core.policy.messaging.input_backoff import MIN_INPUT_DELAY, InputBackoff

WRITE_TIMEOUT = timedelta(seconds=5)
"""Maximum time for the program to read the text."""

_POLL_INTERVAL = timedelta(seconds=0.05)
_CLEAR_TIMEOUT_SECONDS = 2.0
_CLEAR_PAUSE = timedelta(seconds=0.05)


def submit_text(
    screen: ScreenTerminal,
    plan: InjectionPlan,
    *,
    mark: int,
    stop: Callable[[], bool],
    unwanted: Callable[[], bool],
    live: bool,
) -> InjectionEnded | None:
    """Write and submit the text, and return the delivery result.

    `mark` is the first line on which the text may appear. `live` means that the program is already working. Returns
    None at EOF, when `stop` returns True, or when `unwanted` returns True before submission. Raises AgentError.
    """
    rules = screen.rules.injection
    plan = replace(plan, text=screen.terminal.mask.text(plan.text))  # The echo of a secret is masked too.
    screen.placeholder = ""
    screen.write(plan.data, WRITE_TIMEOUT, stop=lambda: stop() or unwanted())
    delivery = InjectionState(plan, time.monotonic(), live=live)
    changes = -1
    while not stop():
        if not screen.pump(_POLL_INTERVAL):
            return None
        if unwanted() and delivery.phase is Phase.STAGING:
            return None
        seen = _observe_screen(screen, plan, mark, changes)
        delivery, step = injection.advance_injection(delivery, seen, now=time.monotonic(), rules=rules)
        match step:
            case injection.Submit():
                changes = screen.model.changes
                screen.press(rules.submit)
            case injection.InjectionEnded():
                return step
            case injection.Wait():
                pass
    return None


def _observe_screen(screen: ScreenTerminal, plan: InjectionPlan, mark: int, changes: int) -> ScreenObservation:
    snapshot, reading = screen.capture(), screen.classify()
    left_prompt = screen.rules.screen.composer.at_cursor and reading.composer is None
    shown = (screen.rules.injection.blind or left_prompt) and injection.is_shown(plan.text, snapshot, mark)
    return ScreenObservation(
        reading,
        shown=shown,
        wrapped=left_prompt and shown,
        moved=changes >= 0 and screen.model.changes != changes,
    )


def clear_composer(screen: ScreenTerminal) -> bool:
    """Clear the composer line by line. Return False if it could not be cleared."""
    end = time.monotonic() + _CLEAR_TIMEOUT_SECONDS
    while time.monotonic() < end:
        composer = screen.classify().composer
        if composer is None or not composer.draft:
            return composer is not None or screen.rules.injection.blind
        screen.press(screen.rules.injection.clear)
        if not screen.pump(_CLEAR_PAUSE):
            return False
    return False


def dismiss_program_text(screen: ScreenTerminal) -> None:
    """Clear composer text that no user typed. Text that the clear key does not change is a placeholder."""
    before = screen.classify().composer
    if before is not None and not clear_composer(screen) and screen.classify().composer == before:
        screen.placeholder = before.draft


def wait_for_backoff(screen: ScreenTerminal, throttle: InputBackoff, stop: Callable[[], bool]) -> None:
    """Wait out the backoff from earlier delivery failures while still reading output."""
    if throttle.delay <= MIN_INPUT_DELAY:
        return
    end = time.monotonic() + throttle.delay.total_seconds()
    while (left := end - time.monotonic()) > 0 and not stop():
        screen.pump(min(PUMP_INTERVAL, timedelta(seconds=left)))
