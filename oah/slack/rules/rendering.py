"""Render a Slack message's blocks and attachments as the text that a person sees.

The result is in Slack's encoding, like a message's own `text`, so that `prompts.decode` can name its people. A part
that has no form as text, such as an image, is named in `Message.left_out`.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from oah.core.model.slack import File, Message

Document = Mapping[str, Any]

_STYLES = {"code": "`", "strike": "~", "italic": "_", "bold": "*"}
_REFERENCES = {
    "user": ("<@{}>", "user_id"),
    "channel": ("<#{}>", "channel_id"),
    "usergroup": ("<!subteam^{}>", "usergroup_id"),
    "broadcast": ("<!{}>", "range"),
    "emoji": (":{}:", "name"),
}
"""The encoding of each inline element that refers to something, and the key of its value."""
_INLINE_TEXT_KEYS = ("text", "fallback", "value", "team_id", "timestamp")


def read_message(document: Document) -> Message:
    """Convert a message or an event.

    A person's own text includes a pasted table. Their other attachments, such as a forwarded message, are kept apart.
    """
    bot = str(document.get("bot_id") or "")
    renderer = _Renderer()
    blocks = _list_parts(document, "blocks")
    own = [renderer.render_body(_read_string(document, "text"), blocks)]
    shared: list[str] = []
    attachments = [each for each in _list_parts(document, "attachments") if not _is_link_preview(each)]
    for attachment in attachments:
        (own if bot or _is_pasted_table(attachment) else shared).append(renderer.render_attachment(attachment))
    return Message(
        timestamp=str(document["ts"]),
        user=str(document.get("user") or ""),
        bot=bot,
        text=_join(own),
        shared=[each for each in shared if each],
        files=[*map(_read_file, _list_parts(document, "files")), *renderer.files],
        left_out=renderer.left_out,
        tags=[str(each["block_id"]) for each in blocks if "block_id" in each],
        has_buttons=any(each.get("type") == "actions" for each in blocks),
        document=document,
    )


def escape(text: str) -> str:
    """Return a text in which Slack finds no mention or link markup."""
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


class _Renderer:
    """Renders the parts of one message, and collects their files and the parts that it cannot render."""

    def __init__(self) -> None:
        self.files: list[File] = []
        self.left_out: list[str] = []
        self._blocks: Mapping[str, Callable[[Document], str]] = {
            "actions": self._render_elements,
            "context": self._render_elements,
            "divider": lambda _: "",
            "header": lambda block: _render_text(block.get("text")),
            "image": lambda block: self._render_medium("an image", block),
            "input": lambda block: _render_text(block.get("label")),
            "markdown": lambda block: escape(_read_string(block, "text")),
            "raw_number": lambda block: escape(_read_string(block, "text") or _read_string(block, "value")),
            "raw_text": lambda block: escape(_read_string(block, "text")),
            "rich_text": lambda block: self._render_blocks(_list_parts(block, "elements")),
            "rich_text_list": self._render_list,
            "rich_text_preformatted": lambda block: f"```\n{self._render_line(block)}\n```",
            "rich_text_quote": lambda block: _quote(self._render_line(block)),
            "rich_text_section": lambda block: self._render_line(block).removesuffix("\n"),
            "section": self._render_section,
            "table": self._render_table,
            "video": lambda block: self._render_medium("a video", block),
        }

    def render_body(self, text: str, blocks: list[Document]) -> str:
        """Render a text and its blocks. Rich text repeats the text, and other blocks may."""
        rendered = self._render_blocks(blocks)
        has_rich_text = any(each.get("type") == "rich_text" for each in blocks)
        return rendered if rendered and (has_rich_text or text in rendered) else _join([text, rendered])

    def render_attachment(self, attachment: Document) -> str:
        """Render an app's attachment, a forwarded message or a pasted table."""
        self.files += map(_read_file, _list_parts(attachment, "files"))
        messages = [*_list_parts(each, "message") for each in _list_parts(attachment, "message_blocks")]
        blocks = [*_list_parts(each, "blocks") for each in (attachment, *messages)]
        fields = _list_parts(attachment, "fields")
        parts = [
            _read_string(attachment, "pretext"),
            _add_link(_read_string(attachment, "author_name"), _read_string(attachment, "author_link")),
            _add_link(_read_string(attachment, "title"), _read_string(attachment, "title_link")),
            self.render_body(_read_string(attachment, "text"), blocks),
            *(_join([_read_string(each, "title"), _read_string(each, "value")], ": ") for each in fields),
            self._render_medium("an image", {"image_url": url}) if (url := attachment.get("image_url")) else "",
            *map(self.render_attachment, _list_parts(attachment, "attachments")),
            _join(map(self._render_element, _list_parts(attachment, "actions")), " "),
            _read_string(attachment, "footer"),
        ]
        return _join(parts) or _read_string(attachment, "fallback")

    def _render_blocks(self, blocks: Iterable[Document]) -> str:
        return _join(self._blocks.get(str(each.get("type")), self._leave_out)(each) for each in blocks)

    def _render_section(self, block: Document) -> str:
        texts = map(_render_text, [block.get("text"), *_list_parts(block, "fields")])
        return _join([*texts, *map(self._render_element, _list_parts(block, "accessory"))])

    def _render_elements(self, block: Document) -> str:
        return _join(map(self._render_element, _list_parts(block, "elements")), " ")

    def _render_element(self, element: Document) -> str:
        """Render a text, a button or a menu. An image among those is an icon."""
        if element.get("type") in ("mrkdwn", "plain_text"):
            return _render_text(element)
        choices = [*_list_parts(element, "initial_option"), *_list_parts(element, "options")]
        labels = [element.get("text"), element.get("placeholder"), *(each.get("text") for each in choices)]
        return _add_link(_join(map(_render_text, labels), " "), _read_string(element, "url"))

    def _render_medium(self, name: str, block: Document) -> str:
        self.left_out.append(name)
        label = _join([_render_text(block.get("title")), _render_text(block.get("description"))], " ")
        url = _read_string(block, "image_url") or _read_string(block, "title_url") or _read_string(block, "video_url")
        return _add_link(label or escape(_read_string(block, "alt_text")), url)

    def _render_table(self, block: Document) -> str:
        rows = [row for row in block.get("rows") or () if isinstance(row, list)]
        return "\n".join(" | ".join(map(self._render_cell, row)) for row in rows)

    def _render_cell(self, cell: object) -> str:
        """Render a cell on one line. An empty one is null."""
        text = self._render_blocks([cell]) if isinstance(cell, Mapping) else ""
        return text.replace("\n", " ")

    def _render_list(self, block: Document) -> str:
        indent = "  " * _read_number(block, "indent")
        items = enumerate(_list_parts(block, "elements"), _read_number(block, "offset") + 1)
        is_ordered = block.get("style") == "ordered"
        return "\n".join(f"{indent}{f'{n}.' if is_ordered else '-'} {self._render_line(each)}" for n, each in items)

    def _render_line(self, block: Document) -> str:
        return "".join(_add_style(self._render_inline(each), each) for each in _list_parts(block, "elements"))

    def _render_inline(self, element: Document) -> str:
        """Render a fragment of rich text, whose strings are literal."""
        if reference := _REFERENCES.get(str(element.get("type"))):
            form, key = reference
            return form.format(escape(_read_string(element, key)))
        label = escape(next(filter(None, (_read_string(element, key) for key in _INLINE_TEXT_KEYS)), ""))
        if url := _read_string(element, "url"):
            return f"<{_encode_url(url)}|{label}>"
        return label if label or element.get("type") == "text" else self._leave_out(element)

    def _leave_out(self, _part: Document) -> str:
        self.left_out.append("a part of a message that OAH cannot read")
        return ""


def _is_link_preview(attachment: Document) -> bool:
    """Return whether Slack has made an attachment from a link. Its text is a stranger's, and the link remains."""
    is_message = any(map(attachment.get, ("is_share", "is_msg_unfurl")))
    return not is_message and any(map(attachment.get, ("from_url", "original_url", "app_unfurl_url")))


def _is_pasted_table(attachment: Document) -> bool:
    kinds = {each.get("type") == "table" for each in _list_parts(attachment, "blocks")}
    return kinds == {True} and not any(map(attachment.get, ("is_share", "is_msg_unfurl", "text")))


def _render_text(text: object) -> str:
    """Render a text object. Slack may have escaped a plain one, so only its angle brackets are encoded."""
    if not isinstance(text, Mapping):
        return text if isinstance(text, str) else ""
    content = _read_string(text, "text")
    return content.replace("<", "&lt;").replace(">", "&gt;") if text.get("type") == "plain_text" else content


def _add_style(text: str, element: Document) -> str:
    style = element.get("style")
    for name, sign in _STYLES.items():
        if text.strip() and isinstance(style, Mapping) and style.get(name):
            text = f"{sign}{text}{sign}"
    return text


def _add_link(label: str, url: str) -> str:
    return f"{label} ({_encode_url(url)})" if label and url else label or _encode_url(url)


def _encode_url(url: str) -> str:
    return escape(url.replace("&amp;", "&")).replace("|", "%7C")


def _quote(text: str) -> str:
    return "\n".join(f"&gt; {line}" for line in text.splitlines())


def _join(parts: Iterable[str], separator: str = "\n") -> str:
    return separator.join(filter(None, parts))


def _list_parts(document: Document, key: str) -> list[Document]:
    """Return the objects under a key, which has a list of them or a single one."""
    value = document.get(key)
    return [each for each in (value if isinstance(value, list) else [value]) if isinstance(each, Mapping)]


def _read_string(document: Document, key: str) -> str:
    value = document.get(key)
    return str(value) if isinstance(value, str | int | float) else ""


def _read_number(document: Document, key: str) -> int:
    value = document.get(key)
    return value if isinstance(value, int) else 0


def _read_file(document: Document) -> File:
    return File(
        name=str(document.get("name") or document.get("id") or ""),
        size=int(document.get("size") or 0),
        media_type=str(document.get("mimetype") or ""),
        url="" if document.get("is_external") else str(document.get("url_private_download") or ""),
    )
