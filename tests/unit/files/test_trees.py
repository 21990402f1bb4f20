"""Root may ignore every mode, so these tests show their full worth as an ordinary user, as in CI."""

import os
import stat

import pytest

from oah.files import trees

MODES = [0o755, 0o555, 0o500, 0o311, 0o644, 0o000]


def mode_of(path):
    return stat.S_IMODE(path.lstat().st_mode)


def create_tree(top, mode):
    (top / "a/b").mkdir(parents=True)
    for directory in (top / "a/b", top / "a", top):
        (directory / "file").write_text("content")
        (directory / "file").chmod(mode)
        directory.chmod(mode)
    return top


@pytest.fixture
def parent(tmp_path):
    (tmp_path / "parent").mkdir()
    return tmp_path / "parent"


@pytest.mark.parametrize("delete", [trees.remove, trees.discard])
@pytest.mark.parametrize("mode", MODES, ids=oct)
def test_tree_is_deleted_whatever_its_modes_and_its_parent_keeps_its_own(parent, mode, delete):
    top = create_tree(parent / "top", mode)
    parent.chmod(0o555)
    delete(top)
    assert (list(parent.iterdir()), mode_of(parent)) == ([], 0o555)


@pytest.mark.parametrize("delete", [trees.remove, trees.discard])
def test_missing_entry_needs_no_deletion(parent, delete):
    delete(parent / "missing")
    delete(parent / "missing/below")
    assert list(parent.iterdir()) == []


@pytest.mark.parametrize("link", ["top", "top/inner"])
def test_removal_follows_no_link(tmp_path, parent, link):
    outside = create_tree(tmp_path / "outside", 0o555)
    (parent / link).parent.mkdir(exist_ok=True)
    (parent / link).symlink_to(outside)
    trees.remove(parent / "top")
    assert list(parent.iterdir()) == []
    assert (mode_of(outside), (outside / "a/b/file").read_text()) == (0o555, "content")


def test_tree_deeper_than_the_longest_path_is_deleted_in_one_call(parent):
    directory = os.open(parent, os.O_RDONLY)
    for _ in range(1_100):
        os.mkdir("deep", dir_fd=directory)
        inner = os.open("deep", os.O_RDONLY, dir_fd=directory)
        os.fchmod(directory, 0o555)
        os.close(directory)
        directory = inner
    os.close(directory)
    trees.remove(parent / "deep")
    assert list(parent.iterdir()) == []


def test_removal_stops_at_its_budget_and_restores_the_modes_of_the_rest(parent):
    top = create_tree(parent / "top", 0o555)
    removal = trees.Removal(2)
    removal.remove(top)
    rest = [top, *top.rglob("*")]
    assert (removal.budget, len(rest), set(map(mode_of, rest))) == (0, 4, {0o555})


def test_removal_deletes_the_rest_before_it_names_an_obstacle(parent, monkeypatch):
    top, unlink = create_tree(parent / "top", 0o755), os.unlink
    (top / "a/foreign").touch()

    def refuse_foreign(name, **options):
        if name == "foreign":
            raise PermissionError(13, "Permission denied")
        unlink(name, **options)

    monkeypatch.setattr(os, "unlink", refuse_foreign)
    with pytest.raises(PermissionError) as failure:
        trees.remove(top)
    assert failure.value.filename == f"{top}/a/foreign"
    assert sorted(top.rglob("*")) == [top / "a", top / "a/foreign"]


@pytest.mark.parametrize("mode", MODES, ids=oct)
def test_move_between_protected_parents_keeps_all_modes(tmp_path, parent, mode):
    source, other = create_tree(parent / "top", mode), create_tree(tmp_path / "other", 0o555)
    parent.chmod(0o500)
    trees.move(source, other / "moved")
    assert [mode_of(each) for each in (parent, other, other / "moved")] == [0o500, 0o555, mode]


def test_rewrite_and_relink_keep_the_modes(parent):
    (parent / "link").symlink_to("old")
    (parent / "script").write_text("a longer text")
    for each in (parent / "script", parent):
        each.chmod(0o555)
    trees.rewrite(parent / "script", b"new")
    trees.relink(parent / "link", b"new")
    assert ((parent / "script").read_text(), os.readlink(parent / "link")) == ("new", "new")
    assert (mode_of(parent / "script"), mode_of(parent)) == (0o555, 0o555)


def test_rewrite_follows_no_link(parent):
    (parent / "target").write_text("kept")
    (parent / "link").symlink_to("target")
    with pytest.raises(OSError, match="not a regular file"):
        trees.rewrite(parent / "link", b"new")
    assert (parent / "target").read_text() == "kept"
