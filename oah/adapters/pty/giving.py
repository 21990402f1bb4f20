"""One text on its way into a program: written once, submitted when it was seen, followed until it was taken."""

from __future__ import annotations

import time
from collections.abc import Callable
from datetime import timedelta

from oah.adapters.pty.screen_terminal import PUMP_INTERVAL, ScreenTerminal
from oah.core.dialogue import injection
from oah.core.dialogue.injection import InjectionEnded, InjectionPlan, InjectionState, Phase, ScreenObservation
from oah.core.dialogue.reading import classify_screen
from oah.core.policy.throttle import MIN_INPUT_DELAY, InputBackoff

WRITE_TIMEOUT = timedelta(seconds=5)
"""How long a program may take to read a text."""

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
    """None: the turn is over (`stop`), or the text is not wanted any more (`unwanted`) and was not submitted. `mark`:
    the line from which on the text may show; `live`: the program is at work. Raises AgentError."""
    rules = screen.rules.injection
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
    snapshot = screen.capture()
    return ScreenObservation(
        classify_screen(snapshot, screen.rules.screen),
        shown=screen.rules.injection.blind and injection.is_shown(plan.text, snapshot, mark),
        moved=changes >= 0 and screen.model.changes != changes,
    )


def clear_composer(screen: ScreenTerminal) -> bool:
    """Empty the composer, line by line. False: something is left in it."""
    end = time.monotonic() + _CLEAR_TIMEOUT_SECONDS
    while time.monotonic() < end:
        composer = screen.classify().composer
        if composer is None or not composer.draft:
            return composer is not None or screen.rules.injection.blind
        screen.press(screen.rules.injection.clear)
        if not screen.pump(_CLEAR_PAUSE):
            return False
    return False


def wait_for_backoff(screen: ScreenTerminal, throttle: InputBackoff, stop: Callable[[], bool]) -> None:
    """Wait as long as earlier failures ask for."""
    if throttle.delay <= MIN_INPUT_DELAY:
        return
    end = time.monotonic() + throttle.delay.total_seconds()
    while (left := end - time.monotonic()) > 0 and not stop():
        screen.pump(min(PUMP_INTERVAL, timedelta(seconds=left)))
