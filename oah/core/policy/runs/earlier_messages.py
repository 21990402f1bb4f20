"""Find the parts of an agent's answer that a run's result lacks.

The result is the agent's last message. An agent can write its findings, call one more tool, and end with "see above".
"""

from collections.abc import Iterable, Iterator, Sequence

from oah.core.model.runs.event import Event, EventType
from oah.core.model.runs.result_source import ResultSource
from oah.core.model.runs.step import StepKind

_SHORT_REPLY_CHARACTERS = 200


def has_messages(source: str | None) -> bool:
    """Return whether the live output of a run with this result source is the agent's messages, and not a screen."""
    return source in (ResultSource.ACP, ResultSource.TRANSCRIPT)


def list_earlier_messages(events: Iterable[Event], reply: str) -> tuple[str, ...]:
    """Return the messages in a run's events that its reply does not have, oldest first."""
    reply = reply.strip()
    messages = (each.strip().removesuffix(reply).strip() for each in _split_output(events, reply))
    return tuple(dict.fromkeys(each for each in messages if each not in reply))


def list_messages_before_question(events: Iterable[Event]) -> tuple[str, ...]:
    """Return the messages between the question for which a run waits and its previous one, oldest first.

    An agent that reports no tool or model calls has none, because its output is a screen or a script's log.
    """
    asked: list[Event] = []
    recent: list[Event] = []
    has_calls = False
    for event in events:
        has_calls = has_calls or event.data.get("kind") in (StepKind.TOOL, StepKind.MODEL)
        recent.append(event)
        if _is_question(event):
            asked, recent = recent, []
        elif event.type == EventType.RUN_STARTED:
            asked, recent = [], []
        elif event.type == EventType.RUN_WAITING_TOOL:
            asked = []
    return list_earlier_messages(asked, "") if has_calls else ()


def select_explanation(messages: Sequence[str]) -> list[str]:
    """Return the last message before a question, and the earlier ones that are more than remarks on the work."""
    return [*(each for each in messages[:-1] if len(each) > _SHORT_REPLY_CHARACTERS), *messages[-1:]]


def is_whole_answer(reply: str, earlier: Sequence[str]) -> bool:
    """Return whether a reply can stand alone, so that the `earlier` messages are only remarks on the work."""
    return not earlier or len(reply) > max(_SHORT_REPLY_CHARACTERS, *map(len, earlier))


def _split_output(events: Iterable[Event], reply: str) -> Iterator[str]:
    """Yield each text that ends at a tool call, at a question or with the reply.

    Any other text is a turn's last message, or the output of one of OAH's own steps, such as the check. That output
    can be recorded slightly before its step's start, so the step's events alone do not identify it.
    """
    chunks: list[str] = []
    for event in events:
        kind = event.data.get("kind")
        if event.type == EventType.RUN_OUTPUT:
            chunks.append(event.data["text"])
        elif _is_question(event) or (event.type == EventType.RUN_STEP_STARTED and kind == StepKind.TOOL):
            yield "".join(chunks)
            chunks = []
        elif event.type == EventType.RUN_STARTED or kind == StepKind.STEP:
            if event.type == EventType.RUN_STEP_STARTED:
                yield _read_before(reply, chunks)
            chunks = []
    yield _read_before(reply, chunks)


def _is_question(event: Event) -> bool:
    return event.type == EventType.RUN_WAITING_TOOL and "question" in event.data


def _read_before(reply: str, chunks: Sequence[str]) -> str:
    """Return the messages before the one that starts with the reply. An empty line separates two messages."""
    return "".join(chunks).rpartition(f"\n\n{reply}")[0] if reply else ""
