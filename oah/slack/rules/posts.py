"""Write the bridge's posts. No text of a user or an agent notifies anybody, or is a post's own `text`.

Each post ends with a `context` block whose ID is its tag. A `markdown` block would lose that ID.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from oah.core import documents
from oah.core.model.forges.labels import read_pull_request_number
from oah.core.model.runs.question import DialogKind, Question
from oah.core.model.sessions.session import locate_session
from oah.core.model.slack import App, Message, Origin, read_time
from oah.core.parsing.forge_text import printable
from oah.core.policy.runs.earlier_messages import select_explanation
from oah.core.policy.runs.question_texts import describe_question
from oah.errors import OahError
from oah.slack.rules import wording
from oah.slack.rules.questions import MAX_SECTION_CHARACTERS, is_shown_whole, list_buttons, takes_text
from oah.slack.rules.rendering import escape
from oah.slack.rules.replies import join_answer, split_answer
from oah.slack.rules.wording import Ahead

type Block = dict[str, Any]

KEPT_TAGS = 100
STOP = "stop"
"""The action of the Stop button, whose value is the run's ID."""
_MAX_DETAIL_CHARACTERS = 1_000
_SEPARATOR = " · "
_READ_IN_CONSOLE = "Slack cannot show all of this question, so read it in the console."
_ANSWER_IN_WORDS = f"To answer in your own words, {wording.HOW_TO_ANSWER}."
_ANSWER_IN_CONSOLE = "Answer it in the console."
_USER = re.compile(r"[UW][A-Z0-9]+")
_QUESTION_TAG = re.compile(r"oah:(run_\w+):q(\d+)")
_END_TAG = re.compile(r"oah:run_\w+:\d{4}-.*")


@dataclass(frozen=True, slots=True)
class Post:
    """A message for a thread. `text` appears in notifications, and the last block has the tag."""

    text: str
    blocks: Sequence[Block]

    @property
    def tag(self) -> str:
        """The ID by which the bridge recognizes this post."""
        return str(self.blocks[-1]["block_id"])

    def shorten(self) -> Post:
        """Return a post with only the link, for one whose blocks Slack has rejected."""
        return Post(
            self.text, [_write_section("Slack cannot show this message. Read it in the console."), self.blocks[-1]]
        )


def tag_status(run_id: str) -> str:
    """Return the tag of a request's first post, which is edited as the work goes on."""
    return f"oah:{run_id}:start"


def tag_state(run: documents.Run) -> str:
    """Return the tag of a run's status post, or of its reply's last post. A requeued run can end again."""
    return f"oah:{run['id']}:{run['ended_at']}" if run["ended_at"] else tag_status(run["id"])


def tag_question(run_id: str, number: int) -> str:
    """Return the tag of a question's post."""
    return f"oah:{run_id}:q{number}"


def tag_refusal(timestamp: str) -> str:
    """Return the tag of the post that refuses a mention."""
    return f"oah:{timestamp}:refused"


def list_own_tags(messages: Sequence[Message], app: App) -> list[str]:
    """Return the tags of the bridge's posts. Another app could copy them."""
    return [*each.tags for each in messages if each.bot == app.bot]


def find_question_before(messages: Sequence[Message], mention: Message, app: App) -> tuple[Message, str, int] | None:
    """Return the last question before a mention with its run and its number, unless a reply lies between them."""
    earlier = [each for each in messages if read_time(each.timestamp) < read_time(mention.timestamp)]
    for message in reversed(earlier):
        for tag in list_own_tags([message], app):
            if match := _QUESTION_TAG.fullmatch(tag):
                return message, match[1], int(match[2])
            if _END_TAG.fullmatch(tag):
                return None
    return None


def write_status(
    run: documents.Run, steps: Sequence[documents.Step], console: str, *, ahead: Ahead = Ahead.WORKING
) -> Post:
    """Write the first post of a request, for its current state."""
    state = wording.describe_state(run, steps, ahead=ahead)
    blocks = [_write_section("\n".join([state, *_describe_left_out(run)]))]
    if not (run["ended_at"] or run["cancel_requested_at"]):
        label = _write_plain("Stop" if run["started_at"] else "Cancel")
        button = {"type": "button", "action_id": STOP, "text": label, "value": run["id"]}
        blocks.append({"type": "actions", "elements": [button]})
    footer = _write_footer(tag_status(run["id"]), [_link_session(console, run["session_id"])])
    return Post("I have your request.", [*blocks, footer])


def write_question(run: documents.Run, number: int, question: Question, console: str, *, user: str = "") -> Post:
    """Write the post for an open question of a run or of its child. It notifies the `user` who has asked."""
    choices = list_buttons(question)
    if question.kind is DialogKind.PERMISSION:
        opening, body = "May I do this?", _write_code(describe_question(question))
    else:
        shown = replace(question, choices=()) if tuple(choices) == question.choices else question
        opening, body = "I have a question.", _write_section(describe_question(shown))
    buttons = [
        {
            "type": "button",
            "action_id": f"answer-{index}",
            "text": _write_plain(each.words),
            "value": f"{run['id']}:{number}:{each.key}",
        }
        for index, each in enumerate(choices)
    ]
    blocks = [_write_section(opening), body]
    if buttons:
        blocks.append({"type": "actions", "elements": buttons})
    notes = _address(user)
    if run["parent_run_id"]:
        notes.append("An agent that is helping me asks this.")
    if not is_shown_whole(question):
        notes.append(_READ_IN_CONSOLE)
    if takes_text(question):
        notes.append(_ANSWER_IN_WORDS)
    elif not buttons:
        notes.append(_ANSWER_IN_CONSOLE)
    footer = _write_footer(tag_question(run["id"], number), [*notes, _link_session(console, run["session_id"])])
    return Post(" ".join([*_address(user), opening]), [*blocks, footer])


def write_explanation(run: documents.Run, number: int, messages: Sequence[str], console: str) -> list[Post]:
    """Write the agent's messages before a question, in posts that cannot be mistaken for an approval's text."""
    notes = ["An agent that is helping me writes this."] if run["parent_run_id"] else []
    footer = [*notes, "A question follows.", _link_session(console, run["session_id"])]
    return [
        Post(
            "A question follows.",
            [{"type": "markdown", "text": text}, _write_footer(f"oah:{run['id']}:before{number}.{part}", footer)],
        )
        for part, text in enumerate(split_answer("\n\n".join(select_explanation(messages))))
    ]


def read_button(value: str) -> tuple[str, int, str] | None:
    """Return the run, the question's number and the choice of one of the bridge's buttons."""
    match = re.fullmatch(r"(run_\w+):(\d+):(.*)", value, re.DOTALL)
    return (match[1], int(match[2]), match[3]) if match else None


def read_post(message: Message) -> Post:
    """Return one of the bridge's posts as Slack has stored it."""
    return Post(str(message.document.get("text", "")), message.document["blocks"])


def remove_buttons(post: Post, note: str) -> Post:
    """Return a post with a note in place of its buttons, and without its advice on answering."""
    *body, footer = (_fit_section(each) for each in post.blocks if each["type"] != "actions")
    parts = footer["elements"][0]["text"].split(_SEPARATOR)
    kept = [each for each in parts if each not in (_READ_IN_CONSOLE, _ANSWER_IN_WORDS, _ANSWER_IN_CONSOLE)]
    return Post(post.text, [*body, _write_small_print([note]), _write_footer(post.tag, kept)])


def write_reply(
    run: documents.Run,
    result: documents.RunResult,
    steps: Sequence[documents.Step],
    cost_usd: float | None,
    console: str,
) -> list[Post]:
    """Write the posts for a finished run. `cost_usd` includes its children. Only the small print has codes and IDs."""
    parts = split_answer(join_answer(result["output"] or "", result.get("earlier_messages", ())))
    texts: list[Block] = [{"type": "markdown", "text": each} for each in parts]
    link = _link_session(console, run["session_id"])
    earlier = [
        Post("My reply continues.", [each, _write_footer(_tag_part(run, number), ["Continued below.", link])])
        for number, each in enumerate(texts[:-1])
    ]
    note = wording.describe_end(result, steps, has_started=run["started_at"] is not None)
    blocks = texts[-1:]
    if note or not texts:
        blocks.append(_write_section(note or "Done. I have nothing to add."))
    if details := _list_details(run, result):
        blocks.append(_write_small_print(details))
    person = _address(origin.user) if (origin := Origin.decode(run["metadata"])) else []
    facts = [_link_pull_request(result), "" if cost_usd is None else f"Cost: ${cost_usd:.2f}", link]
    if not note:
        facts.append("Mention me to continue.")
    footer = _write_footer(tag_state(run), [*person, *filter(None, facts)])
    return [*earlier, Post(" ".join([*person, wording.describe_state(run, ())]), [*blocks, footer])]


def write_refusal(timestamp: str, error: OahError, *, is_busy: bool = False) -> Post:
    """Write the post for a mention that OAH has refused."""
    section = _write_section(wording.describe_refusal(error, is_busy=is_busy))
    detail = _write_small_print([describe_error(error)[:_MAX_DETAIL_CHARACTERS]])
    return Post("I can't take this request.", [section, detail, _write_footer(tag_refusal(timestamp), [error.code])])


def describe_error(error: OahError) -> str:
    """Return an error's message with its hint."""
    return f"{error.message} ({error.hint})" if error.hint else error.message


def _tag_part(run: documents.Run, number: int) -> str:
    return f"oah:{run['id']}:part{number}:{run['ended_at']}"


def _address(user: str) -> list[str]:
    """Return the mention of the person who has asked. Any holder of a key can write a run's metadata."""
    return [f"<@{user}>"] if _USER.fullmatch(user) else []


def _describe_left_out(run: documents.Run) -> list[str]:
    origin = Origin.decode(run["metadata"])
    return [f"I couldn't include: {', '.join(origin.left_out)}"] if origin and origin.left_out else []


def _list_details(run: documents.Run, result: documents.RunResult) -> list[str]:
    """Return a reply's small print. It repeats what was left out, because a quick run gets no status post."""
    details = []
    warnings = result["warnings"]
    if (error := result["error"]) and run["status"] != "cancelled":
        details.append(f"{error['message'][:_MAX_DETAIL_CHARACTERS]} ({error['code']})")
        warnings = [each for each in warnings if error["message"] not in each]
        if run["recovery"] and run["recovery"]["state"] == "quarantined" and "oah run steps" not in details[0]:
            details.append(f"For whoever runs OAH: before you requeue it, check `oah run steps {run['id']}`.")
    if (publication := result["publication"]) and (files := publication.get("files")):
        details.append(f"Published: {', '.join(files)}")
    return [*details, *_describe_left_out(run), *(f"Note: {each}" for each in warnings)]


def _link_pull_request(result: documents.RunResult) -> str:
    url = result["publication"] and result["publication"]["pull_request_url"]
    number = read_pull_request_number(url or None)
    return _link(url, f"Pull request #{number}" if number else "Pull request") if url else ""


def _fit_section(block: Block) -> Block:
    """Cut a section for an edit, in which Slack counts `<`, `>` and `&` in their escaped form."""
    if block["type"] != "section":
        return block
    text = whole = block["text"]["text"]
    while (excess := len(escape(text)) + (text != whole) - MAX_SECTION_CHARACTERS) > 0:
        text = text[: -max(1, excess // len("&amp;"))]
    return block if text == whole else _write_section(f"{text}…")


def _write_code(text: str) -> Block:
    code = {"type": "text", "text": _write_plain(text)["text"]}
    return {"type": "rich_text", "elements": [{"type": "rich_text_preformatted", "elements": [code]}]}


def _write_small_print(lines: Sequence[str]) -> Block:
    return {"type": "context", "elements": [_write_plain("\n".join(lines))]}


def _write_plain(text: str) -> Block:
    return {"type": "plain_text", "text": printable(text)[:MAX_SECTION_CHARACTERS].rstrip() or "-", "emoji": False}


def _write_section(text: str) -> Block:
    return {"type": "section", "text": _write_plain(text)}


def _write_footer(tag: str, parts: Sequence[str]) -> Block:
    element = {"type": "mrkdwn", "text": _SEPARATOR.join(parts), "verbatim": True}
    return {"type": "context", "block_id": tag, "elements": [element]}


def _link_session(console: str, session_id: str) -> str:
    return _link(locate_session(console, session_id), "Console")


def _link(url: str, label: str) -> str:
    return f"<{escape(url).replace('|', '%7C')}|{label}>" if url.startswith(("https://", "http://")) else label
