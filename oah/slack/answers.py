"""Pass a person's answer to an agent's question, from a button or from a mention."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from oah.client import Client
from oah.core.model.runs.question import question_from_dict
from oah.core.model.slack import Thread
from oah.core.policy.slack import posts
from oah.core.policy.slack.questions import choose_answer
from oah.errors import Conflict, NotFound, OahError
from oah.slack.gate import Gate
from oah.slack.web_api import SlackApi

log = logging.getLogger(__name__)

_OVER = "That question is no longer open."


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

    def handle(self, thread: Thread, click: Mapping[str, Any]) -> None:
        """Answer with a button's choice, and replace the buttons with the result. Slack does not repeat a click."""
        channel = thread.channel
        user = click["user"]["id"]
        message = click["message"]
        action = click["actions"][0]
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
        try:
            if note != _OVER or self._has_buttons(thread, message["ts"]):
                blocks = posts.remove_buttons(message["blocks"], note)
                self._slack.update(channel, message["ts"], message["text"], blocks)
        except OahError as error:
            log.warning("cannot remove the buttons of %s: %s", button[0], error.message)

    def _has_buttons(self, thread: Thread, timestamp: str) -> bool:
        """Read the post again. A late click carries an old copy, which lacks the note of who has answered."""
        return any(each.timestamp == timestamp and each.has_buttons for each in self._slack.read_thread(thread))
