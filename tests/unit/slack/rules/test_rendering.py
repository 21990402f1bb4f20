"""The agent gets each text that a person sees in a message, or learns that a part is left out."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.slack import App
from oah.slack.rules import prompts
from oah.slack.rules.rendering import escape, read_message
from tests.support.examples import examples
from tests.support.samples.slack_messages import (
    ALERT,
    CODE,
    CODE_BLOCK,
    IMAGE,
    forwarded,
    pasted_table,
    rich_text,
    section,
    table,
)

APP = App("T1", "UBOT", "B1")
BOT = {"bot_id": "B2"}
PREVIEW = {"from_url": "https://example.org", "title": "A stranger's page"}
UNREADABLE = "a part of a message that OAH cannot read"


def decode(text):
    return prompts.decode(text, APP, lambda user: f"name-{user}")


def read(fields):
    return read_message({"ts": "1.0", **fields})


def plain(text):
    return {"type": "plain_text", "text": text}


def ordered(*items, **fields):
    elements = [rich_text(each)["elements"][0] for each in items]
    return {"type": "rich_text", "elements": [{"type": "rich_text_list", "elements": elements, **fields}]}


CASES = {
    "alert": (
        BOT | {"attachments": [ALERT]},
        "Errors are up (https://example.org/incident?id=7&view=all)\nErrors: 3\nRetries: 3",
    ),
    "code": (BOT | {"blocks": [CODE_BLOCK]}, f"```\n{CODE}\n```"),
    "rich-text-once": (
        {"text": "a *b* c", "blocks": [rich_text("a ", {"type": "text", "text": "b", "style": {"bold": True}}, " c")]},
        "a *b* c",
    ),
    "references": (
        {
            "blocks": [
                rich_text(
                    {"type": "user", "user_id": "UBOT"},
                    {"type": "user", "user_id": "U1"},
                    {"type": "emoji", "name": "tada"},
                    {"type": "link", "url": "http://setup.py", "text": "setup.py"},
                    " ",
                    {"type": "link", "url": "https://example.org/?a=1&b=2"},
                )
            ]
        },
        "@name-U1:tada:setup.py https://example.org/?a=1&b=2",
    ),
    "list": ({"blocks": [rich_text("to do"), ordered("a", "b", style="ordered", offset=2)]}, "to do\n3. a\n4. b"),
    "quote": ({"blocks": [rich_text("a\nb", kind="rich_text_quote")]}, "> a\n> b"),
    "text-that-a-section-repeats": (BOT | {"text": "a", "blocks": [section("a", "3", "3")]}, "a\n3\n3"),
    "text-beside-sections": (BOT | {"text": "a", "blocks": [section("b")]}, "a\nb"),
    "button": (
        BOT | {"blocks": [{"type": "actions", "elements": [{"text": plain("Open"), "url": "u", "value": "hidden"}]}]},
        "Open (u)",
    ),
    "pasted-table": ({"text": "pass", "attachments": [pasted_table(["a", "<b>"], ["1", "1"])]}, "pass\na | <b>\n1 | 1"),
    "empty-cell": ({"blocks": [{"type": "table", "rows": [[None, rich_text("b")], None]}]}, "| b"),
    "link-preview": ({"text": "look", "attachments": [PREVIEW]}, "look"),
    "only-a-fallback": (BOT | {"attachments": [{"fallback": "a"}]}, "a"),
    "odd-values": (BOT | {"text": None, "blocks": [None, {"type": "section", "fields": 3}], "attachments": {}}, ""),
}


@pytest.mark.parametrize(("fields", "text"), CASES.values(), ids=CASES)
def test_message_reads_as_a_person_sees_it(fields, text):
    message = read(fields)
    assert (decode(message.text), message.shared, message.left_out) == (text, [], [])


@pytest.mark.parametrize(
    ("attachment", "text"),
    [
        (forwarded("it fails"), "Guest\nit fails"),
        (forwarded("", blocks=[table(["a"])]), "Guest\na"),
        (forwarded("a", message_blocks=[{"message": {"blocks": [rich_text("a")]}}]), "Guest\na"),
        (forwarded("", attachments=[{"title": "Disk full"}]), "Guest\nDisk full"),
    ],
)
def test_forwarded_message_is_kept_apart_with_its_files(attachment, text):
    message = read({"text": "fix this", "attachments": [attachment | {"files": [{"name": "log"}]}]})
    assert (message.text, message.shared, [each.name for each in message.files]) == ("fix this", [text], ["log"])


@pytest.mark.parametrize(
    ("fields", "text", "name"),
    [
        ({"blocks": [IMAGE]}, "latency (https://example.org/graph.png)", "an image"),
        (BOT | {"attachments": [{"image_url": "u"}]}, "u", "an image"),
        ({"text": "a", "blocks": [{"type": "call"}]}, "a", UNREADABLE),
        ({"blocks": [rich_text("a", {"type": "canvas"})]}, "a", UNREADABLE),
    ],
)
def test_part_without_a_text_is_named(fields, text, name):
    assert (decode(read(fields).text), read(fields).left_out) == (text, [name])


BLOCK_SHAPES = [
    rich_text,
    lambda text: rich_text(text, kind="rich_text_preformatted"),
    lambda text: rich_text(text, kind="rich_text_quote"),
    lambda text: rich_text({"type": "link", "url": "https://example.org", "text": text}),
    lambda text: ordered("item", text, style="bullet"),
    lambda text: section(escape(text)),
    lambda text: section("section", escape(text)),
    lambda text: table(["cell", text]),
    lambda text: {"type": "markdown", "text": text},
    lambda text: {"type": "header", "text": plain(escape(text))},
    lambda text: {"type": "context", "elements": [IMAGE, plain(escape(text))]},
]
ATTACHMENT_SHAPES = [
    *(lambda text, key=key: {key: escape(text)} for key in ("pretext", "author_name", "title", "text", "footer")),
    *(lambda text, shape=shape: {"blocks": [shape(text)]} for shape in BLOCK_SHAPES),
    *(lambda text, shape=shape: forwarded("", blocks=[shape(text)]) for shape in BLOCK_SHAPES),
    lambda text: {"fields": [{"title": "field", "value": escape(text)}]},
    lambda text: forwarded(escape(text)),
]
TEXTS = st.lists(st.sampled_from(["a", "b c", "<", ">", "&", "&amp;", "|", "@U1", "é"]), min_size=1).map("".join)


@examples(200)
@given(
    blocks=st.lists(st.tuples(st.sampled_from(BLOCK_SHAPES), TEXTS), max_size=4),
    attachments=st.lists(st.tuples(st.sampled_from(ATTACHMENT_SHAPES), TEXTS), max_size=4),
    sender=st.sampled_from([BOT, {"user": "U1"}]),
)
def test_each_visible_text_reaches_the_prompt(blocks, attachments, sender):
    texts = [f"[{number}:{text}]" for number, (_, text) in enumerate(blocks + attachments)]
    parts = [shape(text) for (shape, _), text in zip(blocks + attachments, texts, strict=True)]
    message = read(sender | {"blocks": parts[: len(blocks)], "attachments": parts[len(blocks) :]})
    quote = prompts.Quote("Ann", decode(message.text), [*map(decode, message.shared)])
    prompt = prompts.write_prompt("fix", [quote], [])
    assert [prompt.count(each) for each in texts] == [1] * len(texts)
