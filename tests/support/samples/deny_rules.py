"""Deny rules with the paths that Claude Code refuses to write under them.

Each case uses names of its own, so that one settings file can hold all rules. A rule's `/PATH` starts at the project.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Case:
    """`stricter` has the paths that Claude Code writes, and that `apply` still withholds."""

    rules: str
    refused: str = ""
    allowed: str = ""
    stricter: str = ""

    @property
    def paths(self):
        return f"{self.refused} {self.allowed} {self.stricter}".split()


CASES = [
    Case(
        "Edit(migrations/**)", "migrations/1.sql shop/migrations/1.sql shop/migrations/old/1.sql", "migrations2/1.sql"
    ),
    Case("Read(./secrets/**)", "secrets/k svc/secrets/k"),
    Case("Edit(flat/*)", "flat/a flat/deep/a", "svc/flat/a"),
    Case("Edit(two/levels/**)", "two/levels/a", "svc/two/levels/a"),
    Case("Edit(/rooted/**)", "rooted/a", "svc/rooted/a"),
    Case("Edit(/ROOTFILE)", "ROOTFILE", "svc/ROOTFILE"),
    Case("Edit(./dotted.txt)", "dotted.txt svc/dotted.txt"),
    Case("Edit(plain)", "plain/a svc/plain"),
    Case("Edit(slash/)", "slash/a svc/slash/a", stricter="lib/slash"),
    Case("Edit(*.lock)", "a.lock svc/b.lock svc/C.LOCK", "a.locks"),
    Case("Edit(gen*/**)", "gen1/a svc/gen2/a"),
    Case("Edit(**/any/**)", "any/a svc/any/a"),
    Case("Edit(mid/**/end)", "mid/end mid/x/y/end", "svc/mid/end"),
    Case("Edit(tail/**/*)", "tail/a tail/x/a", "svc/tail/a"),
    Case("Edit(twice/**/**)", "twice/a", "svc/twice/a"),
    Case("Edit(trail/**/)", "trail/x/a trail/a", "svc/trail/x/a"),
    Case("Edit(leaf/**)", "leaf lib/leaf"),
    Case("Edit(one?.c)", "one1.c", "one12.c"),
    Case("Edit(app/[id]/page)", "app/i/page", stricter="app/[id]/page"),
    Case("Edit(neg[^a].c) Edit(not[!a].c)", "nega.c nota.c", stricter="negb.c notb.c"),
    Case("Edit(posix[[:digit:]].c)", stricter="posix1.c"),
    Case(r"Edit(star\*[0-9].c)", "star*1.c", "starx1.c"),
    Case("Edit({brace,other}.c)", "{brace,other}.c", "brace.c"),
    Case("Edit(#hash)", "#hash"),
    Case("Write(dist/**)", stricter="dist/a"),
    Case("Read(./.env.*) Read(!.env.example)", ".env.local svc/.env.local", ".env.example svc/.env.example"),
    Case("Edit(!early.b) Edit(early.*)", "early.a early.b"),
    Case("Read(tool.*) Edit(!tool.b)", "tool.a tool.b"),
    Case("Edit(closed/**) Edit(!closed/open)", "closed/a closed/open"),
    Case("Edit(deep/er/**) Edit(!deep/er/open)", "deep/er/a deep/er/open"),
    Case("Edit(some/*) Edit(!some/open)", "some/a", "some/open"),
    Case("Edit(part/*) Edit(!part/open/**)", "part/a", "part/open/a"),
    Case("Edit(*.key) Edit(!keys)", "keys/a.key"),
    Case("Edit(/abs.*) Edit(!abs.b)", "abs.a abs.b"),
    Case("Edit(again.*) Edit(!again.b*) Edit(again.bb)", "again.a again.bb", "again.b"),
    Case("Edit(dot.*) Edit(!./dot.b)", "dot.a dot.b"),
    Case("Edit(up.*) Edit(!UP.b)", "up.a", "up.b"),
]
