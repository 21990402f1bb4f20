"""Build random Markdown whose visible code is known. Every hidden text contains `SECRET`."""

import random
from html.parser import HTMLParser

SNIPPETS = (
    "let v: Vec<u8> = vec![1, 2, 3];",
    "useState<Item[]>([])",
    'return <Button size="lg">Pay</Button>;',
    "<?php echo 1;",
    "<!-- a comment in code -->",
    "[key: string]: any",
    '![alt](a.png "title")',
    "@Override public void",
    "a | b && c &amp; d",
    "echo `date` $HOME \\n",
    "/merge",
    'print("Größe ❤️ 👩‍💻")',
)
HIDDEN_INLINE = (
    "<!-- SECRET `SECRET` -->",
    "<!-- SECRET --->",
    "![SECRET `SECRET`](a.png)",
    '[link](b "SECRET")',
    '<img alt="`SECRET` > SECRET" src="a.png">',
    '<b title="SECRET">bold</b>',
    "<noscript>SECRET `SECRET`</noscript>",
)
HIDDEN_BLOCKS = (
    "<!--\n```\nSECRET\n```\n-->",
    "[//]: # (SECRET)",
    '<div title="SECRET">\n<!-- `SECRET` -->\n</div>',
    "| a |\n|---|\n| b | `SECRET` |",
)


class Sample:
    """`text` is the document, and `code` has its blocks and spans in their order."""

    def __init__(self, seed, *, hidden=True):
        self.random = random.Random(seed)
        self.hidden = hidden
        self.code = []
        self.text = self.blocks(0)

    def blocks(self, depth):
        kinds = [self.paragraph, self.fenced, self.indented, self.table]
        kinds += [self.quote, self.item, self.details] if depth < 3 else []
        kinds += [lambda _: self.random.choice(HIDDEN_BLOCKS)] if self.hidden else []
        return "\n\n".join(self.random.choice(kinds)(depth + 1) for _ in range(self.random.randint(1, 4)))

    def span(self):
        self.code.append(self.random.choice(SNIPPETS))
        return f"``{self.code[-1]}``"

    def lines(self):
        more = [self.random.choice(("", "  ", "\t", "\n")) + each for each in self.random.sample(SNIPPETS, 2)]
        self.code.append("\n".join([self.random.choice(SNIPPETS), *more]))
        return self.code[-1]

    def paragraph(self, depth):
        other = self.random.choice(HIDDEN_INLINE if self.hidden else ("@all", "![a](b.png)", "<img src=b>", "**a**"))
        return f"See {self.span()} and {other}\nor {self.span()}."

    def fenced(self, depth):
        marks = self.random.choice(("```", "~~~", "````"))
        return f"{marks}{self.random.choice(('', 'text', 'suggestion'))}\n{self.lines()}\n{marks}"

    def indented(self, depth):
        return "Code:\n\n" + prefix("    ", self.lines())

    def table(self, depth):
        return "| a |\n|---|\n| " + self.span().replace("|", "\\|") + " |"

    def quote(self, depth):
        return prefix("> ", self.blocks(depth))

    def item(self, depth):
        marker = self.random.choice(("- ", "1. "))
        return f"{marker}Step\n\n" + prefix(" " * len(marker), self.blocks(depth))

    def details(self, depth):
        return f"<details><summary>More</summary>\n\n{self.blocks(depth)}\n\n</details>"


def prefix(start, text):
    return "\n".join(start + line for line in text.split("\n"))


class Page(HTMLParser):
    """The code, the other text and the elements of a rendered page."""

    def __init__(self, html):
        super().__init__()
        self.code, self.prose, self.tags, self.in_code = [], "", set(), False
        self.feed(html)
        self.code = [each.removesuffix("\n") for each in self.code]

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)
        if tag == "code":
            self.in_code = True
            self.code.append("")

    def handle_endtag(self, tag):
        self.in_code &= tag != "code"

    def handle_data(self, data):
        if self.in_code:
            self.code[-1] += data
        else:
            self.prose += data
