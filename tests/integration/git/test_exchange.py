"""Move files between a lead and its child with real git."""

import json
import random
import re
import shutil
from dataclasses import replace
from itertools import count

import pytest

from oah.adapters.homes.ignored_files import copy_ignored
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.sessions.applies import MergeStart
from oah.core.model.sessions.delegation import Delivery
from oah.core.policy.delegation.texts import brief_child, describe_merge, describe_next_task
from tests.support.harnesses.file_exchange import Pair
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.expensive

TEXT = "".join(f"line {number}\n" for number in range(12))
FILES = {"a": TEXT.encode(), "b": TEXT.replace("line", "row").encode(), "image": b"\0", ".gitignore": b"*.log\nout/\n"}
ADD_POINTER = "echo code > ptr; sed -i '1i require ptr' a"


@pytest.fixture
def pair(tmp_path):
    return Pair(tmp_path, create_repository(tmp_path / "my: repö", FILES))


def describe_git(side):
    return side.shell("git for-each-ref; git stash list; git ls-files -s; git worktree list; git count-objects")


@pytest.mark.journey
def test_child_has_the_leads_commit_history_and_uncommitted_work(pair):
    lead, kid = pair.lead, pair.kid
    lead.shell("echo 1 >> b; git stash -q; git switch -qc topic; echo 2 >> b; git commit -qam second")
    lead.shell("echo draft >> a; echo new > new; echo kept > kept.log; git add -f kept.log")
    before = describe_git(lead)
    pair.task("git stash list > stashes; git branch mine")
    for script in ("git log --format=%H", "git diff main...HEAD", "git diff a", "git branch --show-current"):
        assert kid.shell(script) == lead.shell(script) != ""
    assert (kid.read("new"), kid.read("kept.log"), kid.read("stashes")) == ("new\n", "kept\n", "")
    assert pair.apply()["merged"] == ["stashes"]
    assert describe_git(lead) == before


@pytest.mark.parametrize(("is_local", "commits"), [(True, "1"), (False, "2")])
def test_child_on_another_host_has_the_history_that_was_stored(pair, is_local, commits):
    pair.lead.shell("git commit -q --allow-empty -m second")
    pair.offer(is_local=is_local)
    shutil.rmtree(pair.lead.cwd)
    pair.work("git fsck --no-dangling")
    assert pair.kid.shell("git rev-list --count HEAD").strip() == commits


@pytest.mark.journey
@pytest.mark.parametrize("revert", ["git checkout -q a; rm ptr", "sed -i '1d;$a mine' a; rm ptr"])
def test_reverted_change_is_unapplied_and_arrives_whole_with_its_fix(pair, revert):
    pair.task(ADD_POINTER)
    pair.apply()
    assert pair.is_applied()
    pair.lead.shell(revert)
    assert not pair.is_applied()
    pair.task("echo 'use ptr' >> b")
    assert pair.apply()["merged"] == ["a", "b", "ptr"]
    assert pair.lead.read("a").startswith("require ptr\n")


@pytest.mark.release
@pytest.mark.parametrize(
    ("edit", "reworked"),
    [
        ("sed -i 's/require/import/' a", ["a"]),
        ("sed -i '1d;$a require ptr' a", ["a"]),
        ("mv ptr pointer", []),
        ("git add -A; git commit -qm taken; echo more >> ptr", []),
    ],
)
def test_leads_edits_of_an_applied_change_reach_the_child_and_stay(pair, edit, reworked):
    pair.task(ADD_POINTER)
    pair.apply()
    pair.lead.shell(edit)
    assert (pair.is_applied(), pair.apply()["is_repeat"]) == (True, True)
    assert pair.offer()["reworked"] == {"kid": reworked}
    pair.work("echo fix >> b")
    assert pair.apply()["merged"] == ["b"]
    assert pair.kid.shell("git rev-parse HEAD; tail *") == pair.lead.shell("git rev-parse HEAD; tail *")


@pytest.mark.release
def test_conflict_that_the_lead_takes_back_goes_to_the_child(pair):
    pair.task("sed -i '1c theirs' a")
    pair.lead.shell("sed -i '1c ours' a; git commit -qam ours")
    assert pair.apply()["conflicts"] == ["a"]
    pair.lead.shell("git checkout -q a")
    assert pair.task().marked == ["a"]
    assert (pair.apply()["conflicts"], pair.exchange.list_unresolved(pair.child)) == (["a"], ["a"])


def test_repeat_names_only_the_conflicts_that_still_have_markers(pair):
    pair.task("sed -i '1c theirs' a; echo theirs >> b")
    pair.lead.shell("sed -i '1c ours' a; rm b")
    assert (pair.apply()["conflicts"], pair.apply()["conflicts"]) == (["a", "b"], ["a"])
    pair.lead.shell("sed -i '/^[<=>|]\\{7\\}/d' a")
    assert pair.apply()["conflicts"] == []


def test_child_learns_where_its_lead_works(pair):
    pair.task()
    files = {**pair.delegated["files"], "directory": "src"}
    assert "run `cd /kid/src` first" in brief_child("kid", files, Delivery(is_first=True), [], cwd="/kid")


@pytest.mark.parametrize("has_further_task", [False, True])
def test_undone_part_stays_undone_until_the_lead_applies_from_the_base(pair, has_further_task):
    pair.task(ADD_POINTER)
    pair.apply()
    pair.lead.shell("git checkout -q a")
    if has_further_task:
        pair.task("echo fix >> b")
        assert describe_next_task("kid", pair.files).endswith('from_base="yes", those stay as you have them in: a')
    else:
        assert describe_merge("kid", pair.apply()).endswith('from_base="yes", those stay as you have them in: a')
    assert pair.lead.read("a") == TEXT
    assert pair.apply(start=MergeStart.BASE)["merged"] == ["a", "b"][: 1 + has_further_task]
    assert (pair.lead.read("a"), pair.is_applied()) == (f"require ptr\n{TEXT}", True)


@pytest.mark.parametrize(
    ("edit", "merged", "conflicts"), [("sed -i '1c mine' a", ["ptr"], ["a"]), ("sed -i '1a mine' a", [], [])]
)
def test_edit_near_a_change_counts_as_a_reset_only_if_no_line_is_left(pair, edit, merged, conflicts):
    pair.task(ADD_POINTER)
    pair.apply()
    pair.lead.shell(f"rm ptr; {edit}")
    merge = pair.apply()
    assert (merge["merged"], merge["conflicts"]) == (merged, conflicts)


@pytest.mark.release
def test_user_gets_a_withheld_file_without_the_parts_that_the_lead_has_undone(pair):
    pair.task()
    pair.lead.shell("echo mine > own")
    pair.task(f"{ADD_POINTER}; echo more >> b; echo 1 > locked")
    assert pair.apply(lambda path: path == "locked")["withheld"] == ["locked"]
    pair.lead.shell("rm ptr; sed -i 1d a")
    outcome = pair.apply_as_user(unapplied=True)
    assert ([each.path for each in outcome.files], outcome.undone) == (["locked"], ["a", "ptr"])
    outcome = pair.apply_as_user()
    assert (outcome.files, outcome.conflicts) == ([], [])


@pytest.mark.release
def test_conflict_without_markers_keeps_both_versions(pair):
    pair.task(r"printf '\0theirs' > image; echo theirs >> a; rm b")
    pair.lead.shell(r"printf '\0ours' > image; rm a; echo ours >> b")
    assert pair.task().replaced == ["a", "b", "image"]
    assert pair.apply()["merged"] == ["a.kid", "image.kid"]
    assert (pair.lead.read("image"), pair.lead.read("image.kid")) == ("\0ours", "\0theirs")


@pytest.mark.release
def test_withheld_file_stays_with_the_child_also_under_the_leads_new_name(pair):
    pair.task("echo theirs | tee -a a b > c")
    pair.lead.shell("git mv b secret")
    assert pair.apply(lambda path: path in ("a", "secret"))["withheld"] == ["a", "b"]
    pair.task()
    assert pair.apply()["merged"] == ["a", "secret"]


def test_change_is_merged_from_its_own_base_if_the_next_task_never_ran(pair):
    pair.task(ADD_POINTER)
    pair.lead.shell("echo mine >> a")
    pair.offer()
    assert (pair.apply()["merged"], pair.lead.read("a")) == (["a", "ptr"], f"require ptr\n{TEXT}mine\n")


@pytest.mark.release
def test_command_merges_from_the_same_base_and_keeps_the_work_of_earlier_tasks(pair):
    def apply():
        assert not pair.apply_as_user(unapplied=True).conflicts

    pair.lead.shell("echo draft >> a")
    pair.task(ADD_POINTER)
    pair.lead.shell("sed -i 's/line 2/mine/' a")
    apply()
    pair.work("sed -i s/code/better/ ptr")
    apply()
    pair.task("echo fix >> a")
    apply()
    expected = f"require ptr\n{TEXT}draft\nfix\n".replace("line 2", "mine")
    assert (pair.lead.read("a"), pair.lead.read("ptr")) == (expected, "better\n")


@pytest.mark.release
@pytest.mark.parametrize(("earlier_tasks", "by_command"), [(0, False), (1, False), (1, True)])
def test_task_from_files_that_have_returned_removes_no_work_of_an_earlier_task(pair, earlier_tasks, by_command):
    def apply():
        _ = pair.apply_as_user(unapplied=True) if by_command else pair.apply()

    for _ in range(earlier_tasks):
        pair.task()
        pair.lead.shell("echo mine > own; git add own; git commit -qm mine")
    pair.task("echo code > ptr")
    apply()
    pair.task()
    pair.lead.shell("git stash -qu")
    pair.task("echo fix >> b")
    pair.lead.shell("git stash pop -q")
    apply()
    assert pair.lead.shell("git status --short") == " M b\n?? ptr\n"


@pytest.mark.release
@pytest.mark.parametrize(("earlier_tasks", "is_partial"), [(0, False), (1, False), (1, True)])
def test_users_correction_of_a_change_that_the_command_merged_stays(pair, earlier_tasks, is_partial):
    for _ in range(earlier_tasks):
        pair.task("echo code > ptr")
        pair.lead.shell("echo mine > own")
    pair.task("sed -i 's/line 2/good/;s/line 9/bad/' a")
    assert not pair.apply_as_user(unapplied=is_partial).conflicts
    pair.lead.shell("sed -i 's/bad/line 9/' a; git commit -qam corrected")
    pair.task("echo fix >> b")
    assert (pair.apply()["merged"], pair.lead.read("a")) == (["b"], TEXT.replace("line 2", "good"))


def test_change_that_the_command_merged_is_applied_until_it_is_reverted(pair):
    pair.task(ADD_POINTER)
    pair.apply_as_user()
    assert pair.is_applied()
    pair.lead.shell("git checkout -q a; rm ptr")
    assert not pair.is_applied()
    assert pair.apply()["merged"] == ["a", "ptr"]


@pytest.mark.release
def test_conflict_of_the_command_that_the_user_takes_back_goes_to_the_child(pair):
    pair.task("sed -i '1c theirs' a")
    pair.lead.shell("sed -i '1c ours' a; git commit -qam ours")
    assert pair.apply_as_user().conflicts == ["a"]
    pair.lead.shell("git checkout -q a")
    assert pair.task().marked == ["a"]


@pytest.mark.release
@pytest.mark.parametrize(
    ("edit", "named"), [("git checkout -q a; rm ptr image", ["a", "image", "ptr"]), ("echo mine >> a; mv ptr p", [])]
)
def test_removed_work_of_an_earlier_task_is_named(pair, edit, named):
    pair.task(f"{ADD_POINTER}; echo pixel >> image")
    pair.apply()
    pair.task("echo 'use ptr' >> b")
    pair.lead.shell(edit)
    assert pair.offer()["reworked"] == {"kid": named}
    assert pair.apply()["reworked"] == named


@pytest.mark.release
@pytest.mark.parametrize("has_further_task", [False, True])
def test_lead_is_told_that_reverted_work_returns(pair, has_further_task):
    pair.task(ADD_POINTER)
    assert "no longer" not in describe_merge("kid", pair.apply())
    pair.lead.shell("git checkout -q a; rm ptr")
    if has_further_task:
        pair.task("echo fix >> b")
        assert "no longer have its change of: a, ptr." in describe_next_task("kid", pair.files)
    reply = describe_merge("kid", pair.apply())
    assert ('only_new="yes"' in reply, reply.endswith("no longer had, in: a, ptr")) == (True, True)
    assert "no longer" not in describe_merge("kid", pair.apply())
    merge = pair.apply(start=MergeStart.LAST)
    assert (merge["reworked"], merge["restored"]) == (["a", "ptr"], [])
    assert pair.lead.shell("git status --short") == " M b\n" * has_further_task
    pair.task("echo more > c")
    assert (pair.apply()["merged"], pair.lead.read("a")) == (["c"], TEXT)


@pytest.mark.release
def test_reverted_commit_stays_out_of_the_childs_next_task_and_is_named(pair):
    pair.task(ADD_POINTER)
    pair.apply()
    pair.lead.shell("git add -A; git commit -qm taken; git revert --no-edit HEAD")
    pair.task("echo fix >> a")
    merge = pair.apply()
    assert (merge["merged"], merge["conflicts"], merge["reworked"]) == (["a"], [], ["a", "ptr"])
    assert pair.apply(start=MergeStart.BASE)["added"] == ["ptr"]


def read_whole_change(pair):
    """Return the lines that the child's whole change adds or removes, by file."""
    files = pair.exchange.read_change(pair.whole)
    return {each.path: re.findall(r"(?m)^[+-].*", each.text.decode().partition("\n@@")[2]) for each in files}


@pytest.mark.journey
@pytest.mark.parametrize("is_applied", [True, False])
def test_whole_change_has_the_work_of_every_task_and_no_edit_of_the_lead(pair, is_applied):
    pair.task(ADD_POINTER)
    for number in (4, 7):
        if is_applied:
            pair.apply()
        pair.lead.shell(f"sed -i 's/line {number}/mine/' a; echo mine > {number}.log; git add -f {number}.log")
        pair.task(f"echo fix {number} >> a; git gc -q --prune=now")
    assert read_whole_change(pair) == {"a": ["+require ptr", "+fix 4", "+fix 7"], "ptr": ["+code"]}
    assert (pair.whole.warning, pair.whole.insertions, pair.change.insertions) == (None, 4, 1 if is_applied else 4)


@pytest.mark.release
def test_whole_change_has_the_childs_version_of_the_leads_work_and_names_what_it_cannot_show(pair):
    pair.task()
    pair.lead.shell("echo 41 > parser; echo mistake >> a; mv b moved; sed -i '1c mine' a")
    pair.task("echo 42 > parser; sed -i '/mistake/d;1c better' a; echo fix >> moved")
    pair.task()
    assert read_whole_change(pair) == {"a": ["-line 0", "+better"], "b": ["+fix"], "parser": ["+42"]}
    assert (pair.whole.warning.rpartition(": ")[2], pair.change.warning) == ("a", None)


@pytest.mark.system
def test_whole_change_keeps_the_content_of_lfs_files(pair):
    pair.lead.shell("git lfs install >/dev/null; git lfs track '*.big' >/dev/null; git add -A; git commit -qm lfs")
    pair.task("git lfs install --local >/dev/null; echo 1 | tee one.big > two.big")
    pair.apply()
    pair.lead.shell("echo mine > own.big")
    pair.task("echo 2 >> two.big")
    assert read_whole_change(pair) == {"one.big": ["+1"], "two.big": ["+1", "+2"]}


@pytest.mark.release
def test_change_and_record_of_release_0_8_0_are_understood(pair):
    pair.task(ADD_POINTER)
    pair.whole = replace(pair.whole, base=None)
    pair.delegated["files"] = {name: pair.delegated["files"][name] for name in ("tree", "blob", "directory")}
    pair.lead.shell(f"{ADD_POINTER}; sed -i s/code/better/ ptr")
    header = json.dumps({"digest": pair.change.digest, "conflicts": []}).encode()
    (pair.lead.root / "home/.oah-applied-ses_kid").write_bytes(header + b"\n" + pair.blobs.get(pair.change.blob))
    pair.offer()
    assert pair.apply()["is_repeat"]
    pair.work("echo fix >> ptr")
    assert (pair.apply()["merged"], pair.lead.read("ptr")) == (["ptr"], "better\nfix\n")


@pytest.mark.system
def test_child_gets_submodules_and_lfs_files_and_the_rest_is_named(pair, tmp_path):
    library = create_repository(tmp_path / "library", {"code": b"shared\n"})
    git(pair.lead.cwd, "-c", "protocol.file.allow=always", "submodule", "-q", "add", str(library), "lib")
    pair.lead.shell("git lfs install >/dev/null; git lfs track big >/dev/null; echo content > big; git add -A")
    pair.lead.shell(
        "git commit -qm more; echo draft >> lib/code; git init -q own; git -C own commit -qm . --allow-empty"
    )
    assert pair.offer()["changed_submodules"] == ["lib"]
    delivery = pair.work(
        "mkdir -p out/__pycache__; touch out/report out/__pycache__/x; git -C lib commit -qm . --allow-empty"
    )
    assert (pair.kid.read("lib/code"), pair.kid.read("big")) == ("shared\n", "content\n")
    assert (delivery.submodules, delivery.has_pointers, pair.list_left_behind()) == (["own"], False, ["out/report"])
    assert (pair.apply()["withheld"], pair.change.files) == (["lib"], 1)


def test_ignored_files_are_copied_and_adapted_but_stay_out_of_the_change(pair, tmp_path):
    lead, kid = pair.lead, pair.kid
    lead.shell(
        "mkdir -p out .venv/lib/site-packages; echo '*' > .venv/.gitignore; pwd > .venv/lib/site-packages/app.pth;"
        f"printf 'a b\\nshared\\n' >> .git/info/exclude; echo secret > 'a b'; ln -s {tmp_path} shared;"
        "seq 99999 > out/data"
    )

    def copy():
        paths = pair.files["ignored"]
        assert copy_ignored(AgentUser(), lead.cwd, kid.cwd, paths, limit=100_000, own=()) == ["out", "shared"]

    pair.task(copy)
    assert (kid.read("a b"), kid.read(".venv/lib/site-packages/app.pth")) == ("secret\n", f"{kid.cwd}\n")
    lead.shell("echo later > .venv/lib/added")
    kid.shell("echo own > .venv/lib/own")
    pair.task(copy)
    assert (kid.read(".venv/lib/added"), kid.read(".venv/lib/own"), pair.change.files) == ("later\n", "own\n", 0)
    assert lead.shell("ls .venv/lib; cat .venv/lib/*/app.pth") == f"added\nsite-packages\n{lead.cwd}\n"


class Walk:
    """Random steps of both agents. Every inserted line is unique, so its presence shows what became of it.

    `owed` has the child's lines that must reach the lead, and `own` the lines that the lead must keep.
    """

    def __init__(self, pair, seed):
        self.pair = pair
        self.random = random.Random(seed)
        self.numbers = count()
        self.owed, self.own = set(), set()
        self.undo = None
        self.is_reverted = False

    def run(self, length):
        self.task()
        steps = [self.task, self.apply] * 3 + [self.revert] * 3 + [self.edit] * 2 + [self.wake, self.commit, self.lose]
        for step in self.random.choices(steps, k=length):
            step()
        self.apply()

    def insert(self, side):
        path, line = side.cwd / self.random.choice(["a", "b", "c", "locked"]), f"new {next(self.numbers)}"
        lines = path.read_text().splitlines() if path.exists() else []
        lines.insert(self.random.choice([0, len(lines) // 2, len(lines)]), line)
        path.write_text("".join(f"{each}\n" for each in lines))
        return line

    def read_lines(self, side):
        return set(side.shell("cat [a-c]* locked* 2>/dev/null || :").splitlines())

    def resolve(self, side):
        side.shell("sed -i -E '/^(<<<<<<<|=======|>>>>>>>)/d' [a-c]* locked* 2>/dev/null || :")

    def work(self):
        self.resolve(self.pair.kid)
        self.owed |= {self.insert(self.pair.kid) for _ in range(2)}

    def task(self):
        self.excuse(self.pair.offer()["reworked"].get("kid", ()))
        self.pair.work(self.work)
        assert self.own <= self.read_lines(self.pair.kid)
        assert self.owed <= {line[1:] for lines in read_whole_change(self.pair).values() for line in lines}
        self.undo = None  # The child now starts from the applied lines, so their removal would be the lead's own edit.

    def excuse(self, reworked):
        """An edit in the place of reverted lines may count as their rewrite, if the lead is told so."""
        assert self.is_reverted or not reworked
        self.owed -= {line for path in reworked for line in self.pair.kid.read(path).splitlines()}

    def wake(self):
        self.pair.work(self.work)

    def edit(self):
        self.own.add(self.insert(self.pair.lead))
        self.undo = None

    def apply(self):
        lead = self.pair.lead
        self.undo = {path: path.read_bytes() for path in lead.cwd.iterdir() if path.is_file()}
        merge = self.pair.apply(lambda path: path == "locked")
        self.excuse(merge["reworked"])
        withheld = {line for path in merge["withheld"] for line in self.pair.kid.read(path).splitlines()}
        assert self.own <= self.read_lines(lead)
        assert self.owed <= self.read_lines(lead) | withheld
        assert not lead.shell("grep -l '^>>>>>>>' * || :").split() or merge["conflicts"]
        self.resolve(lead)

    def revert(self):
        if self.undo is not None:
            self.is_reverted = True
            self.pair.lead.shell("rm -f *")
            for path, content in self.undo.items():
                path.write_bytes(content)

    def commit(self):
        self.pair.lead.shell("git add -A; git commit -qm more --allow-empty")

    def lose(self):
        owed, undo = set(self.owed), self.undo
        self.pair.lose(*self.random.choice([(self.pair.kid, self.task), (self.pair.lead, self.apply)]))
        self.owed, self.undo = owed, undo


@pytest.mark.release
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(each, marks=pytest.mark.release) for each in range(3, 30))])
def test_no_line_of_either_agent_is_lost(pair, seed):
    walk = Walk(pair, seed)
    walk.run(16)
    assert walk.own <= walk.read_lines(pair.lead)
