"""The kinds of repository in which applies, children, diffs and pushes must work.

Every shape starts from `FILES`. The agent runs `AGENT` and the user runs `USER`, besides the shape's own edits.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.support.harnesses.file_exchange import Side

LINES = "1\n2\n3\n4\n5\n"
MERGED = b"agent\n2\n3\n4\nmine\n"
FILES = "mkdir app lib; seq 5 > app/a; seq 11 15 > lib/l; seq 21 25 > lib/old"
AGENT = "sed -i 1cagent app/a; echo new > app/new"
USER = "sed -i '$c mine' app/a"
ODD_NAME = "\"$(printf 'caf\\351')\""
LFS = "git lfs install --local >/dev/null"
ENCRYPT = "git config filter.crypt.clean 'gzip -n'; git config filter.crypt.smudge 'gzip -d'"


@dataclass(frozen=True, kw_only=True)
class Shape:
    """A repository, with edits that are hard to merge there, and the result of applying them.

    Attributes:
        committed: Runs before the first commit.
        clone: The options with which the user's checkout is cloned, if it is a clone.
        local: Runs in the user's checkout before the session starts.
        files: The expected content of files after the apply. None is a missing file.
        refusal: A part of the reason, if the apply must be refused.
        for_child: The expectations that differ if a lead's child makes the edits.
    """

    init: str = ""
    committed: str = ":"
    clone: str | None = None
    local: str = ":"
    agent: str = ":"
    user: str = ":"
    files: Mapping[str, bytes | None] = field(default_factory=dict)
    conflicts: tuple[str, ...] = ()
    withheld: tuple[str, ...] = ()
    filtered: tuple[str, ...] = ()
    refusal: str | None = None
    for_child: Mapping[str, object] = field(default_factory=dict)

    def create(self, root):
        """Create the repository below `root`, and return the top of the user's checkout."""
        origin = Side(root, "origin")
        origin.shell(f"git init -q -b main {self.init}; {FILES}; {self.committed}; git add -A; git commit -qm first")
        origin.shell("seq 31 35 > lib/old; git commit -qam second; git config uploadpack.allowFilter true")
        top = origin.cwd
        if self.clone is not None:
            top = root / "clone"
            origin.shell(f"git clone -q {self.clone} file://{origin.cwd} {top}")
        Side(root, "user", top).shell(self.local)
        return top


def edit_both(name):
    """Return the fields of a shape in which both sides edit another file like `app/a`."""
    return {"agent": f"sed -i 1cagent {name}", "user": USER.replace("app/a", name)}


SUBMODULE = (
    "git init -q ../library; git -C ../library commit -qm one --allow-empty; git -C ../library branch one;"
    "git -C ../library commit -qm two --allow-empty;"
    ' git -c protocol.file.allow=always submodule -q add "$PWD/../library" sub'
)
OUTSIDE = {
    "agent": "git sparse-checkout disable; echo more >> lib/l; mkdir tests; echo test > tests/t; rm lib/old",
    "files": {"lib/l": b"11\n12\n13\n14\n15\nmore\n", "tests/t": b"test\n"},
    "withheld": ("lib/old",),
}

SHAPES = {
    "plain": Shape(agent="rm lib/l; chmod +x lib/old", user="chmod 600 app/a", files={"lib/l": None}),
    "shallow": Shape(clone="--depth 1"),
    "sha256": Shape(init="--object-format=sha256"),
    "sparse": Shape(local="git sparse-checkout set --cone app", **OUTSIDE),
    "sparse-index": Shape(local="git sparse-checkout set --cone --sparse-index app", **OUTSIDE),
    "partial": Shape(clone="--filter=blob:none"),
    "sparse-partial": Shape(clone="--filter=blob:none --sparse", local="git sparse-checkout set app"),
    "lfs": Shape(
        committed=f"{LFS}; git lfs track '*.csv' >/dev/null; seq 5 | tee m.csv > n.csv",
        agent="sed -i 1cagent m.csv n.csv",
        user="sed -i '$c mine' m.csv",
        files={"m.csv": b"1\n2\n3\n4\nmine\n", "n.csv": b"agent\n2\n3\n4\n5\n"},
        conflicts=("m.csv",),
    ),
    "submodule": Shape(
        committed=SUBMODULE,
        agent="git update-index --cacheinfo 160000 $(git -C ../../origin/library rev-parse one) sub;"
        "rm -rf sub; mkdir sub",
        withheld=("sub",),
    ),
    "stripping-filter": Shape(
        committed="git config filter.strip.clean 'grep -v ^OUT';"
        "echo '*.nb filter=strip' > .gitattributes; seq 5 > x.nb",
        agent="sed -i 1cagent x.nb",
        user="sed -i '$c mine' x.nb; echo OUT plot >> x.nb",
        files={"x.nb": MERGED},
        filtered=("x.nb",),
    ),
    "encrypting-filter": Shape(
        committed=f"{ENCRYPT}; echo '*.conf filter=crypt' > .gitattributes; seq 5 | tee m.conf > n.conf",
        agent="sed -i 1cagent m.conf n.conf",
        user="sed -i '$c mine' m.conf",
        files={"m.conf": b"1\n2\n3\n4\nmine\n", "n.conf": b"agent\n2\n3\n4\n5\n"},
        conflicts=("m.conf",),
        for_child={
            "agent": "echo B=2 >> n.conf",
            "files": {"n.conf": LINES.encode()},
            "conflicts": (),
            "withheld": ("n.conf",),
        },
    ),
    "forced-file": Shape(
        committed="echo .env > .gitignore",
        agent="echo DB=prod > .env; git add -f .env; git commit -qm work",
        files={".env": b"DB=prod\n"},
    ),
    "failing-filter": Shape(
        committed="echo '*.bad filter=bad' > .gitattributes",
        agent="echo text > z.bad",
        user="git config filter.bad.smudge false",
        refusal="external filter 'false' failed",
        for_child={"refusal": None, "withheld": ("z.bad",)},
    ),
    "new-encoding": Shape(
        agent=r"echo '*.rc working-tree-encoding=UTF-16LE' > .gitattributes; printf 'h\0\n\0' > app.rc",
        files={"app.rc": b"h\0\n\0"},
    ),
    "crlf": Shape(
        committed=r"echo '*.bat eol=crlf' > .gitattributes; printf '1\r\n2\r\n3\r\n' > x.bat;"
        "git config core.safecrlf false",
        agent="sed -i s/1/agent/ x.bat",
        user="sed -i s/3/mine/ x.bat",
        files={"x.bat": b"agent\r\n2\r\nmine\r\n"},
    ),
    "merge-driver": Shape(
        committed="echo 'log merge=union' > .gitattributes; echo 1 > log",
        agent="echo agent >> log",
        user="echo mine >> log",
        files={"log": b"1\nmine\nagent\n"},
    ),
    "folder-to-file": Shape(agent="rm -r lib; echo flat > lib", files={"lib": b"flat\n"}),
    "folder-to-link": Shape(agent="rm -r lib; ln -s app lib", files={"lib/a": MERGED}),
    "untracked-file-for-folder": Shape(
        agent="mkdir docs; echo page > docs/page",
        user="echo notes > docs",
        files={"docs/page": b"page\n", "docs~ours": b"notes\n"},
        conflicts=("docs",),
        for_child={"files": {"docs/page": b"page\n", "docs~yours": b"notes\n"}},
    ),
    "ignored-file-in-the-way": Shape(
        agent="echo same > local", user="echo local >> .git/info/exclude; echo mine > local", conflicts=("local",)
    ),
    "skip-worktree": Shape(user="git update-index --skip-worktree app/a"),
    "assume-unchanged": Shape(user="git update-index --assume-unchanged app/a"),
    "name-is-not-utf-8": Shape(committed=f"seq 5 > {ODD_NAME}", **edit_both(ODD_NAME), files={"caf\udce9": MERGED}),
    "merge-in-progress": Shape(
        user="git switch -qc side; echo 1 > lib/l; git commit -qm side lib; git switch -q main; echo 2 > lib/l;"
        "git commit -qm main lib; ! git merge -q side >/dev/null"
    ),
}
