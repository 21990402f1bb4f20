"""The shapes in which Slack delivers alerts, pasted tables and forwarded messages."""


def rich_text(*elements, kind="rich_text_section"):
    """Return a block with one paragraph. A string stands for a fragment of plain text."""
    fragments = [{"type": "text", "text": each} if isinstance(each, str) else each for each in elements]
    return {"type": "rich_text", "elements": [{"type": kind, "elements": fragments}]}


def section(text, *fields):
    block = {"type": "section", "text": {"type": "mrkdwn", "text": text}}
    return block | ({"fields": [{"type": "mrkdwn", "text": each} for each in fields]} if fields else {})


def table(*rows):
    return {"type": "table", "rows": [[{"type": "raw_text", "text": cell} for cell in row] for row in rows]}


def pasted_table(*rows):
    return {"fallback": "[no preview available]", "blocks": [table(*rows)]}


def forwarded(text, **fields):
    link = "https://example.slack.com/archives/C0SUPPORT/p1"
    return {"is_share": True, "is_msg_unfurl": True, "from_url": link, "author_name": "Guest", "text": text} | fields


CODE = "List<String> x; if (a < b || c > d) &amp;"
ALERT = {
    "title": "Errors are up",
    "title_link": "https://example.org/incident?id=7&view=all",
    "fields": [{"title": "Errors", "value": "3"}, {"title": "Retries", "value": "3"}],
}
CODE_BLOCK = rich_text(CODE, kind="rich_text_preformatted")
IMAGE = {"type": "image", "image_url": "https://example.org/graph.png", "alt_text": "latency"}
BLOCKS = [CODE_BLOCK, IMAGE, section("Alert", "db-1"), table(["a", "b"])]
ATTACHMENTS = [ALERT, pasted_table(["a", "b"])]
