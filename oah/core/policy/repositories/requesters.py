"""Say in a pull request who has asked for it."""

from collections.abc import Callable, Sequence

from oah.core.model.access.actor import is_person, split_key_actor
from oah.core.model.forges.labels import read_requester
from oah.core.parsing.forge_text import one_line, span

_MAX_NAME_CHARACTERS = 254
_SOURCES = {"key": "the API key", "schedule": "the schedule", "watch": "the watch of"}
_WITHHELD = "a person whom the session names"


def write_attribution(actors: Sequence[str | None], session_url: str, *, is_private: Callable[[], bool]) -> str:
    """Write the line that names the requesters and links their session. A name in a code span notifies nobody.

    `actors` has the actor of the run, and then that of its session. A key, a schedule or a watch is named only if
    neither is a person. `is_private` is asked before an email address is shown.
    """
    known = [each for each in actors if each]
    people = [_read_name(each) for each in known if is_person(each)]
    hides_addresses = any("@" in each for each in people) and not is_private()
    names = [_WITHHELD if hides_addresses and "@" in each else _quote(each) for each in people]
    names = names or [name for each in known if (name := _name_source(each))][:1]
    link = f"[Open the session]({session_url})"
    return f"Requested by {' and '.join(dict.fromkeys(names))} · {link}" if names else link


def _read_name(actor: str) -> str:
    return split_key_actor(actor)[1] or read_requester(actor) or actor.partition(":")[2]


def _name_source(actor: str) -> str | None:
    kind, _, name = actor.partition(":")
    return f"{_SOURCES[kind]} {_quote(name)}" if kind in _SOURCES else None


def _quote(name: str) -> str:
    return span(one_line(name, _MAX_NAME_CHARACTERS))
