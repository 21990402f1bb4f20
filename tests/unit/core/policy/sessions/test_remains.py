"""An apply counts if the checkout, or one of its later commits, has something of it."""

from dataclasses import dataclass, field
from itertools import pairwise

import pytest

from oah.core.model.sessions.applies import ApplyRecord
from oah.core.policy.sessions.remains import Traces, collect_before, count_applies


def tree(text):
    """Return a tree from words such as `a:1`. The entry `1+` has the edit `1` beside another, and `x` rewrites it."""
    return frozenset(tuple(word.split(":")) for word in text.split())


@dataclass
class Checkout:
    """Evidence in which each file has one place to edit."""

    text: str
    commits: tuple = ()
    untracked: str = ""
    renames: dict = field(default_factory=dict)
    merges: int = 0

    @property
    def files(self):
        return tree(self.text)

    def get_entry(self, files, path):
        return dict(files).get(path, "")

    def compare(self, old, new):
        return {path: (self.get_entry(old, path), self.get_entry(new, path)) for path, _ in old ^ new}

    def find_name(self, files, path):
        return self.renames[path] if self.renames.get(path) in dict(files) else path

    def edit(self, files, entries):
        return frozenset((dict(files) | entries).items())

    def find_traces(self, files, old, new):
        self.merges += 1
        sides = {self.find_name(files, path): entry for path, (_, entry) in self.compare(old, new).items()}
        kept = {name for name, entry in sides.items() if self.get_entry(files, name).removesuffix("+") == entry}
        return Traces(kept, {name for name in sides if self.get_entry(files, name) == "x"})

    def list_leftovers(self, record, paths):
        return set(self.untracked.split()).intersection(paths) if record.name == "last" else set()

    def list_commits(self, record, paths):
        return [(tree(commit), tree(parent)) for commit, parent in self.commits if paths and record.name == "last"]


def count(versions, checkout, **last):
    """Apply each version onto the one before, and return the number of the last apply that counts."""
    trees = [*map(tree, versions)]
    befores = [{path: old for path, (old, _) in checkout.compare(*pair).items()} for pair in pairwise(trees)]
    fields = [{"name": "earlier", "before": each} for each in befores]
    fields[-1] |= {"name": "last", **last}
    return count_applies(checkout, trees, [ApplyRecord(changes={}, **each) for each in fields])


ONE_FILE = ["a:0", "a:1"]
TWO_FILES = ["a:0 b:0", "a:1 b:1"]
NEW_FILE = ["a:0", "a:1 n:1"]
TWO_TURNS = ["a:0 b:0", "a:1 b:0", "a:1 b:2"]
CASES = {
    "untouched": (ONE_FILE, Checkout("a:1"), 1),
    "reset": (ONE_FILE, Checkout("a:0"), 0),
    "edit beside it": (ONE_FILE, Checkout("a:1+"), 1),
    "other edit after a reset": (ONE_FILE, Checkout("a:0+"), 0),
    "rewrite": (ONE_FILE, Checkout("a:x"), 1),
    "rewrite in each file": (TWO_FILES, Checkout("a:x b:x"), 1),
    "rewrite beside a reset": (TWO_FILES, Checkout("a:x b:0"), 0),
    "one of two files": (TWO_FILES, Checkout("a:0 b:1"), 1),
    "deletion": (["a:0 b:0", "a:0"], Checkout("a:0"), 1),
    "rename": (ONE_FILE, Checkout("z:1", renames={"a": "z"}), 1),
    "rename of a new file": (["", "n:1"], Checkout("z:1", renames={"n": "z"}), 1),
    "rename after a reset": (ONE_FILE, Checkout("z:0", renames={"a": "z"}), 0),
    "reverted commit": (ONE_FILE, Checkout("a:0", commits=[("a:1", "a:0"), ("a:0", "a:1")]), 1),
    "other commit": (ONE_FILE, Checkout("a:0+", commits=[("a:0+", "a:0")]), 0),
    "commit whose parent had it": (ONE_FILE, Checkout("a:0", commits=[("a:1+", "a:1")]), 0),
    "new file without a reset": (NEW_FILE, Checkout("a:0 n:1"), 1),
    "new file that a reset has left": (NEW_FILE, Checkout("a:0 n:1", untracked="n"), 0),
    "tracked file beside a leftover": (NEW_FILE, Checkout("a:1 n:1", untracked="n"), 1),
    "only new files and a reset": (["", "n:1"], Checkout("n:1", untracked="n"), 1),
    "only new files, and others in their place": (["", "n:1"], Checkout("n:other", untracked="n"), 0),
    "both turns": (TWO_TURNS, Checkout("a:1 b:2"), 2),
    "second turn reset": (TWO_TURNS, Checkout("a:1 b:0"), 1),
    "first turn undone": (TWO_TURNS, Checkout("a:0 b:2"), 2),
    "both turns reset": (TWO_TURNS, Checkout("a:0 b:0"), 0),
    "second turn undid the first, then reset": (["a:0 b:0", "a:1 b:0", "a:0 b:2"], Checkout("a:0 b:0"), 0),
    "same version twice": ([*ONE_FILE, "a:1"], Checkout("a:1"), 2),
    "same version twice, then reset": ([*ONE_FILE, "a:1"], Checkout("a:0"), 0),
}


@pytest.mark.parametrize(("versions", "checkout", "expected"), CASES.values(), ids=CASES)
def test_last_apply_with_evidence_counts(versions, checkout, expected):
    assert count(versions, checkout) == expected


@pytest.mark.parametrize("text", ["a:1 b:x", "a:0 b:0"])
def test_files_as_they_were_written_or_as_before_need_no_merge(text):
    checkout = Checkout(text)
    count(TWO_FILES, checkout)
    assert checkout.merges == 0


def test_file_that_was_in_conflict_before_the_apply_is_no_rewrite():
    assert count(ONE_FILE, Checkout("a:x"), before={"a": "x"}) == 0


@pytest.mark.parametrize(("text", "expected"), [("a:1+", 1), ("a:0", 0)])
def test_record_without_its_files_is_judged_by_its_change(text, expected):
    assert count(ONE_FILE, Checkout(text), before={}) == expected


def test_rejection_always_counts():
    assert count([*ONE_FILE, "a:1"], Checkout("a:0"), is_rejection=True) == 2


def test_first_apply_of_a_file_gives_its_earlier_entry():
    records = [ApplyRecord(name="", changes={}, before=each) for each in ({"a": "0"}, {"a": "1", "b": ""})]
    assert collect_before(records) == {"a": "0", "b": ""}
