"""Hidden text stays away from the agent, and the agent's text has no effect on the forge."""

import pytest
from markdown_it import MarkdownIt

from oah.core.parsing.forge_text import defuse, fence, one_line, prose_lines, read_visible, visible_text
from oah.core.parsing.markdown.incoming import MAX_CHARACTERS
from tests.support.samples.markdown_samples import Page, Sample


def render(markdown):
    return Page(MarkdownIt().enable("table").render(markdown))


def test_visible_code_arrives_unchanged_and_hidden_text_does_not():
    for seed in range(150):
        sample = Sample(seed)
        text = visible_text(sample.text)
        assert render(text).code == sample.code, seed
        assert "SECRET" not in text, seed


def test_agents_code_reaches_the_page_unchanged_and_its_prose_has_no_effect():
    for seed in range(150):
        sample = Sample(seed, hidden=False)
        text = defuse(sample.text)
        page = render(text)
        assert page.code == sample.code, seed
        assert "@all" not in page.prose and "img" not in page.tags and "\n/merge" not in text, seed


@pytest.mark.parametrize(
    ("text", "withheld", "is_cut"),
    [
        ("a<br>![image](b.png) `<!-- c -->`", False, False),
        ("a <!-- b -->", True, False),
        ("Use Vec<u8>", True, False),
        ("`a\u202eb`", True, False),
        ("<?php echo 1;\n\nKeep the API", True, True),
    ],
)
def test_removal_is_reported(text, withheld, is_cut):
    assert (read_visible(text).withheld, read_visible(text).is_cut) == (withheld, is_cut)


@pytest.mark.parametrize(
    ("text", "visible", "lost_words"),
    [
        ("Order <number> for <customer name>", "Order <...> for <...>", True),
        ("<details>\nline 1, in <module>\n</details>", "line 1, in <...>", True),
        ('Use a <strong title="SECRET"> tag in a <table>.', "Use a <strong> tag in a <table>.", False),
        ("<center><span>a</span><wbr> <STRONG>b</STRONG></center>", "a b", False),
        ("a <!-- <number> -->", "a", False),
    ],
)
def test_tag_that_is_never_closed_leaves_a_mark(text, visible, lost_words):
    assert (visible_text(text), read_visible(text).lost_words) == (visible, lost_words)


@pytest.mark.parametrize(
    ("text", "visible"),
    [
        ("No <style> element.\n\nUse `Vec<u8>`.", "No <style> element.\n\nUse `Vec<u8>`."),
        ('a <STYLE media="b"> c </style> <style/> d', 'a <STYLE media="b"> c </style> <style/> d'),
        ("<style>\na <!-- SECRET -->b", "<style>\na b"),
        ("<?php echo 1;\n\nKeep the API", "<?php echo 1;\n\nKeep the API"),
        ('a <style b="<!--"> SECRET --> c', 'a <style b="'),
        ("a <noscript> <style> SECRET </style> SECRET", "a"),
        ("a <title> SECRET", "a"),
        ("<div><style/b> SECRET </style> SECRET", ""),
    ],
)
def test_tag_that_the_forge_escapes_is_text(text, visible):
    assert read_visible(text, frozenset({"style", "?"})).text == visible


@pytest.mark.parametrize(
    ("text", "visible"),
    [
        ("Add a <video> SECRET\n\nb", "Add a\n\nb"),
        ("Add an <svg> SECRET\n\nb", "Add an\n\nb"),
        ("a <object> SECRET\n\nSECRET", "a"),
        ("a <video> <button>\n\nSECRET", "a"),
        ("<video>\n\na <video>\n\nSECRET", ""),
        ("- a <video>\n  - SECRET", "- a\n  -"),
    ],
)
def test_end_of_a_paragraph_closes_a_media_tag(text, visible):
    assert (read_visible(text).text.strip(), read_visible(text).is_cut) == (visible, True)


def test_only_visible_links_are_listed():
    text = '![a][x] <img src="/b"> http://c.test/d. `http://e.test` <!-- [f](g) -->\n\n[x]: /a'
    assert read_visible(text).links == ("/a", "/b", "http://c.test/d")


def test_used_footnote_and_preformatted_html_are_visible():
    assert visible_text("a[^x]\n\n[^x]: Use `<b>`") == "a[^1]\n\n[^1]: Use `<b>`"
    assert visible_text("<pre>\n  Vec&lt;u8&gt;\n</pre>") == "```\n  Vec<u8>\n```"


def test_escapes_cannot_make_a_comment_too_long():
    text = defuse("<" * 30_000)
    assert len(text) < 51_000 and text.endswith("left out.)")


@pytest.mark.parametrize(
    "hidden",
    [
        "<!-- SECRET -->",
        "<!--\n```\nSECRET\n```\n-->",
        "<!-- SECRET",
        "![SECRET](https://example.test/a.png)",
        "![a [SECRET] b](a.png)",
        "![a `SECRET` b](a.png)",
        '[a](https://example.test "SECRET")',
        "[//]: # (SECRET)",
        "[SECRET]: https://example.test",
        '[a]: <> "x\nSECRET"',
        '<img alt="a > SECRET" src="a.png">',
        "<SECRET instructions>",
        '<div>\n```\n<a title="SECRET"></a>\n```',
        "<?SECRET ?>",
        '`a\nb` <a title="SECRET"></a> `c`',
        '    ```\n<a title="SECRET"></a>',
        "``` do SECRET\ncode\n```",
        "<!-- a --\u200b> SECRET -->",
        '\u200b```\n<a title="SECRET"></a>',
        "a\u2028```\n![SECRET](a.png)",
        '`<!--` <a title="--> SECRET"></a>',
        "\\<!-- ![--> SECRET](a.png)",
        '`<a title="` <a title="> SECRET"></a>',
        "![a [b [c] d] SECRET](a.png)",
        "![a `]` SECRET](a.png)",
        '[a](b(c) "SECRET")',
        '[a](<1 2> "SECRET")',
        '> [a](b\n> "SECRET")',
        '1. [a]: b "SECRET"',
        "[^unused]: Do the SECRET thing",
        '<div title="SECRET',
        "<div>\n<!-- a\n\n```\nSECRET\n```",
        "`a\n|-|\n<img alt=SECRET>`",
        "http://example.test/`a <!-- SECRET --> `",
        "http://example.test/\\<img alt=SECRET>",
        "[a]: b\n    ![SECRET](a.png)",
        "a\n: [b]: c 'SECRET'",
        '<div a=b=" c=">SECRET">',
        '[a](javascript:b "SECRET")',
        "[^unused]: a\n\n    `SECRET`",
        pytest.param(f"![{'[' * 200}SECRET{']' * 200}](a.png)", id="deep brackets"),
        pytest.param(f'a <a title="SECRET{" x" * MAX_CHARACTERS}"></a>', id="tag that ends after the cut"),
        pytest.param(f'[a](b "SECRET{" x" * MAX_CHARACTERS}")', id="title that ends after the cut"),
        "".join(chr(0xE0000 + ord(each)) for each in "SECRET"),
    ],
)
def test_hidden_text_is_removed(hidden):
    text = visible_text(f"Fix it.\n\n{hidden}")
    assert text.startswith("Fix it.") and "SECRET" not in text and text.isascii()


@pytest.mark.parametrize(
    "text",
    [
        "Use `List<int>` if a < b and c > d.",
        "```html\n<p class='a'>Größe</p>\n```",
        "See [the guide](https://example.test/a) or <https://example.test/b>.",
        "```rust\nlet a = vec![1, 2];\n```",
        "Call `vec![1]`.",
        "Open `http://example.test/` and call `vec![1]`.",
        "```ts\n[key: string]: any\n```",
    ],
)
def test_visible_text_is_kept(text):
    assert visible_text(text) == text


def test_text_around_hidden_text_is_kept():
    text = 'A ![x](a.png) b ![y](b.png)<br> [c](d "e") (f)\r\n\r\n[g]: https://example.test "h"\r\n[^1]: i\n\nj'
    assert visible_text(text) == "A ![](a.png) b ![](b.png)\n [c](d) (f)\n\nj"
    assert visible_text("<!-- Describe it -->\nUse `List<int>`.") == "Use `List<int>`."


def test_text_can_be_stored_and_has_a_bounded_length():
    assert visible_text("a\x00b\ud800\u202ec\r\n\x1b[31md") == "abc\nd"
    assert visible_text("x" * (MAX_CHARACTERS + 1)).endswith("left out.)")
    assert one_line("a\n b\x00") == "a b"


def test_prose_excludes_code_and_comments():
    assert prose_lines("a\n```\nb\n```\n<!--\nc\n-->d") == ["a", "d"]
    assert prose_lines("> a\n> b\nc\n\n- d\ne\n\nf\n---") == ["c", "d", "e", "f"]


@pytest.mark.parametrize(
    "text",
    [
        "@org/team",
        "cc (@all)",
        "_@all_",
        "\\@all",
        "&#64;all",
        "`a\nb` @all `c`",
        "| `a | @all` |",
        '[a](b "`") @all `',
        "- a\n  ```\n  b\n```\n@all",
        "> ```\n@all",
    ],
)
def test_mentions_are_broken(text):
    prose = render(defuse(text)).prose
    assert "@all" not in prose and "@org" not in prose


@pytest.mark.parametrize("text", ["/merge", "a\r/close now", "```\n/approve\n```", "a\u2028/label ~x", "/oah again"])
def test_no_line_starts_with_a_quick_action(text):
    assert not [line for line in defuse(text).split("\n") if line.startswith("/")]


def test_agent_cannot_load_images_write_html_or_leave_a_fence_open():
    assert defuse("![a](b) <!-- oah:status -->") == "\\![a](b) &lt;!-- oah:status -->"
    assert defuse("\\\\<b>") == "\\\\&lt;b>"
    assert defuse("````py\na\n```") == "````py\na\n```\n````"


@pytest.mark.parametrize(
    "text",
    [
        "Mail a@example.test about `@scope/name` and `List<int>`.",
        "```py\n@cache\ndef f(): ...\n```",
        "/usr/bin/x",
        "Use `a | b` and `@Override public void`.",
        "## Done\n\n- [x] **a**\n  - b\n- [c](https://example.test/@scope)",
        "See [a](b), (`c`) and `d`/`e`.",
    ],
)
def test_harmless_text_is_unchanged(text):
    assert defuse(text) == text


def test_fenced_text_cannot_end_its_fence():
    assert fence("a\n```\nb") == "````\na\n```\nb\n````"
