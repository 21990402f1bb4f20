"""Pass a person's answer to an agent's question, from a button or from a mention."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from typing import Any

from oah.client import Client
from oah.core.model.runs.question import question_from_dict
from oah.core.policy.slack import posts
from oah.core.policy.slack.questions import choose_answer
from oah.errors import Conflict, NotFound, OahError
from oah.slack.gate import Gate
from oah.slack.web_api import SlackApi

log = logging.getLogger(__name__)

_OVER = "That question is no longer open."
_KEPT_NOTES = 1_000


def send_answer(oah: Client, run_id: str, number: int, text: str) -> None:
    """Answer one particular question. Raises Conflict if it is over, and InvalidRequest if Slack may not say that."""
    try:
        asked = oah.run(run_id)["question"]
        if asked is None or asked["number"] != number or asked["answered"]:
            raise Conflict(_OVER)
        answer, reason = choose_answer(question_from_dict(asked), text)
        oah.send_input(run_id, answer, question=number, reason=reason)
    except (Conflict, NotFound) as error:
        raise Conflict(_OVER, code="question_over") from error


class Clicks:
    """Handles the buttons of questions."""

    def __init__(self, slack: SlackApi, gate: Gate) -> None:
        self._slack = slack
        self._gate = gate
        self._notes: dict[tuple[str, int], str] = {}
        self._lock = threading.Lock()

    def handle(self, click: Mapping[str, Any]) -> None:
        """Answer with a button's choice, and replace the buttons with the result. Slack does not repeat a click."""
        user, channel, message, action = (
            click["user"]["id"],
            click["channel"]["id"],
            click["message"],
            click["actions"][0],
        )
        if (button := posts.read_button(action.get("value", ""))) is None:
            return
        try:
            send_answer(self._gate.admit(channel, user), *button)
            note = f"{self._slack.name_user(user)} chose: {action['text']['text']}"
            log.info("%s has answered question %d of %s in %s", user, button[1], button[0], channel)
        except OahError as error:
            log.warning("refused a click of %s in %s: %s", user, channel, error.message)
            self._slack.tell_privately(channel, message.get("thread_ts"), user, posts.describe_error(error))
            if not isinstance(error, Conflict):
                return
            note = _OVER
        note = self._keep_first_note(button[:2], note)
        try:
            self._slack.update(channel, message["ts"], message["text"], posts.remove_buttons(message["blocks"], note))
        except OahError as error:
            log.warning("cannot remove the buttons of %s: %s", button[0], error.message)

    def _keep_first_note(self, question: tuple[str, int], note: str) -> str:
        """Return a recent question's first note, so that a double click does not erase who has answered."""
        with self._lock:
            if len(self._notes) > _KEPT_NOTES:
                del self._notes[next(iter(self._notes))]
            return self._notes.setdefault(question, note)
