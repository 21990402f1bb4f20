"""A session's files follow it from host to host, or a warning says that they did not."""

import io
import os
import shutil
import stat
import sys
import tarfile
import tracemalloc
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.cleanup import DirectoryCleanup
from oah.adapters.homes.snapshots import access, writer
from oah.adapters.homes.snapshots.access import BlobSnapshots
from oah.adapters.homes.snapshots.format import Chunk, Node, Snapshot, Tree, hash_chunk
from oah.adapters.homes.snapshots.store import SnapshotStore
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.adapters.homes.workdir.local import LocalDirectory
from oah.archives import pages
from oah.core.model.sessions.session import SessionState
from oah.core.model.storage.home import HomeMode, SessionHome
from oah.core.model.storage.session_file import PageRequest
from oah.core.policy.fleet.pressure import Usage
from oah.core.policy.storage.snapshots import needs_disk_space
from oah.errors import Conflict, NotFound
from tests.support.harnesses.moving_session import MovingSession, as_resumed, shell


@pytest.fixture
def moving(tmp_path):
    return MovingSession(tmp_path)


def fill(path, size=100_000):
    return f"mkdir -p $(dirname {path}); head -c {size} /dev/urandom > {path}"


def tar_of(entries, mode="w"):
    """Build an archive as earlier releases did. A `Path` stands for a link."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode=mode) as tar:
        for name, content in entries.items():
            info = tarfile.TarInfo(name)
            if isinstance(content, Path):
                info.type, info.linkname, content = tarfile.SYMTYPE, str(content), b""
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    return buffer.getvalue()


def store_archives(moving, home, work=None):
    archive, parts = "homes/ses_1/00000001-aa.tar", ("homes/ses_1/00000001-bb.work",) if work else ()
    moving.blobs.put(archive, tar_of(home))
    for key in parts:
        moving.blobs.put(key, tar_of(work, "w:gz"))
    moving.settle(
        SessionHome(mode=HomeMode.ARCHIVED, host="old", place="p", cwd="/w", archive=archive, work=parts, generation=1)
    )


def test_names_modes_times_and_links_are_restored(moving, monkeypatch):
    monkeypatch.setattr(writer, "PACK_BYTES", 600_000)
    listing = "find . ~ -mindepth 1 ! -type p -printf '%P:%m:%y:%l\\n' -type f -printf '%T@\\n' | sort; cksum big copy"
    create = f"""mkdir logs node_modules .git sealed
        touch Cargo.lock ~/Cargo.lock 'ä b' "$(printf '\\377\\nx')" run sealed/f
        chmod 555 run sealed; ln -s /bin/sh python; mkfifo pipe; {fill("big", 2_500_000)}; ln big copy"""
    before = moving.run("a", f"{create}; {listing}")
    assert (moving.run("b", listing), moving.warnings) == (before, [])
    assert moving.stored_bytes < 2_600_000


def test_stale_copy_is_replaced_even_by_an_empty_directory(moving):
    moving.run("a", "echo x > file")
    moving.run("b", "rm file")
    assert (moving.run("a", "ls -A"), moving.warnings) == ([], [])


def test_only_new_content_is_stored(moving):
    moving.run("a", f"{fill('pack')}; echo one > file")
    first = moving.stored_bytes
    moving.run("a", "true")
    assert moving.stored_bytes == first
    moving.run("a", "touch pack; echo two > file")
    assert moving.run("b", "mv pack renamed; cat file") == ["two"]
    assert moving.stored_bytes - first < 2_000


def test_edit_that_keeps_size_and_modification_time_is_saved(moving):
    moving.run("a", "echo one > file; touch -d 2020-01-01 file")
    moving.run("b", "true")
    moving.run("b", "echo two > file; touch -d 2020-01-01 file")
    assert moving.run("c", "cat file") == ["two"]


def test_local_session_without_files_stores_nothing(moving):
    moving.rules = replace(moving.rules, mode=HomeMode.LOCAL)
    moving.run("a", "true")
    fork = moving.fork()
    assert (fork.run("b", "ls -A"), fork.warnings, moving.stored_bytes) == ([], [], 0)


def test_links_are_not_followed_and_files_of_other_users_are_not_read(moving, tmp_path):
    shell(tmp_path, fill("outside/secret"))
    moving.run("a", f"ln -s {tmp_path}/outside dir; ln -s {tmp_path}/outside/secret file")
    moving.start("a", fill("foreign"))
    moving.settle(moving.save("a", uid=os.getuid() + 1))
    assert moving.stored_bytes < 5_000 and moving.warnings == ["files_omitted"]


def test_rebuildable_directories_give_way_to_source_and_conversation(moving):
    moving.options = {"limit": 50_000, "work_limit": 50_000}
    caches = "; ".join((fill("~/go/pkg/mod/m"), fill("target/t"), fill("node_modules/small", 9), fill("~/.cache/c")))
    moving.run("a", f"echo talk > ~/conversation; echo code > source; {caches}")
    assert moving.warnings == ["files_omitted"] and not moving.evict("a")
    assert moving.run("b", "cat ~/conversation source; ls") == ["talk", "code", "node_modules", "source"]
    assert (moving.place.omitted, moving.warnings) == (("~/go/pkg", "target", "~/.cache"), ["files_not_restored"])


CHECKOUT = "git init -q; mkdir build target; echo 1 | tee build/kept target/kept; git add .; git commit -qm Start"


@pytest.mark.parametrize(
    ("script", "is_held"),
    [
        (f"{CHECKOUT}; {fill('target/large', 400_000)}", False),
        (f"{CHECKOUT}; {fill('target/large', 400_000)}; echo 2 > target/kept", True),
        (f"{CHECKOUT}; {fill('target/large', 400_000)}; echo 2 > target/kept; git add target/kept", False),
        (f"{CHECKOUT}; {fill('build/large', 400_000)}", True),
        (f"{CHECKOUT}; {fill('build/large', 400_000)}; echo large > .gitignore", False),
        (fill("build/large", 400_000), True),
        (fill("~/tmp/large", 400_000), True),
    ],
)
def test_session_does_not_move_without_work_that_was_left_out_to_fit_the_limit(moving, script, is_held):
    moving.options = {"limit": 300_000, "work_limit": 300_000}
    moving.run("a", f"echo code > source; {script}")
    assert moving.warnings == ["files_omitted", *["files_not_saved"] * is_held]
    if is_held:
        moving.accept_loss("b")
    assert moving.run("b", "cat source") == ["code"]


def test_directory_that_outgrows_the_limit_uploads_nothing_of_what_is_dropped(moving, monkeypatch):
    monkeypatch.setattr(writer, "PACK_BYTES", 10_000)
    monkeypatch.setattr(SnapshotStore, "discard", lambda store, names: None)
    moving.options = {"work_limit": 100_000}
    moving.run("a", "echo 1 > early; echo 1 > unchanged")
    moving.run("a", "echo 2 >> early; mkdir target; head -c 200000 /dev/urandom | split -b 5000 - target/")
    assert moving.stored_bytes < 5_000 and moving.warnings == ["files_omitted"]
    assert moving.run("b", "ls; cat early") == ["early", "unchanged", "1", "2"]


def test_only_copy_of_an_oversized_directory_survives_a_visit_to_another_host(moving):
    moving.options = {"work_limit": 50_000}
    moving.run("a", "echo 1 > notes; echo same > saved")
    moving.run("a", "echo 2 >> notes; seq 20000 > large; echo talk > ~/conversation")
    assert moving.run("a", "cat notes") == ["1", "2"]
    assert moving.warnings == ["files_not_saved"] and moving.session.home.pinned_location and not moving.evict("a")
    with pytest.raises(Conflict, match="no snapshot"):
        moving.fork()
    moving.accept_loss("b")
    assert (moving.run("b", "cat notes ~/conversation"), moving.warnings) == (["1", "talk"], ["files_outdated"])
    moving.run("a", "true")
    assert moving.warnings == ["files_outdated", "files_set_aside"]
    assert moving.set_aside("a").keys() == {"notes", "large"} and moving.set_aside("a")["notes"] == "1\n2\n"


def test_shared_working_directory_is_neither_rolled_back_nor_evicted(moving, tmp_path):
    moving.options = {"work": tmp_path / "shared", "work_exclude": ("ex*",)}
    moving.run("a", "touch kept excluded")
    moving.run("b", "true")
    assert moving.evict("a")
    assert moving.run("b", "ls") == ["excluded", "kept"]
    assert moving.run("c", "ls", work=tmp_path / "own") == ["kept"]


def test_directory_named_by_the_user_is_neither_saved_nor_forked(moving, tmp_path):
    moving.session = replace(moving.session, cwd=str(tmp_path / "project"))
    moving.run("a", f"{fill('file')}; {fill('.git/index.lock')}")
    assert moving.stored_bytes < 5_000 and moving.evict("a")
    assert moving.run("a", "ls file .git/*") == [".git/index.lock", "file"]
    with pytest.raises(Conflict, match="does not own"):
        moving.fork()


def test_conversation_is_saved_although_the_rest_of_the_home_is_too_large(moving):
    moving.options = {"limit": 150_000}
    moving.rules = replace(moving.rules, conversation=(".agent/chats/*.jsonl",))
    moving.run("a", "mkdir -p ~/.agent/chats; echo 1 > ~/.agent/chats/a.jsonl; echo kept > ~/small")
    moving.run("a", "seq 20000 > ~/.agent/chats/a.jsonl; seq 15000 > ~/.agent/log; mkdir ~/d; seq 18000 > ~/d/large")
    [warning] = moving.session.home.warnings
    assert (warning.code, "without ~/d, ~/.agent/log:" in warning.message) == ("files_not_saved", True)
    assert moving.run("a", "tail -1 ~/d/large") == ["18000"] and not moving.evict("a")
    moving.accept_loss("b")
    assert moving.run("b", "tail -1 ~/.agent/chats/a.jsonl; ls ~") == ["20000", "small"]
    moving.run("a", "true")
    assert moving.set_aside("a").keys() == {"log", "large"}


def test_conversation_that_exceeds_the_limit_alone_is_not_saved(moving):
    moving.rules = replace(moving.rules, conversation=("chat",))
    moving.run("a", "seq 20000 > ~/chat; touch ~/small", limit=50_000)
    assert "the home was not saved" in moving.session.home.warnings[0].message


@pytest.mark.parametrize("lost_hosts", ["a", "axy"])
@pytest.mark.parametrize("mode", [HomeMode.LOCAL, HomeMode.ARCHIVED])
@pytest.mark.parametrize("has_cwd", [False, True])
def test_attempts_that_were_lost_before_any_save_start_again_on_another_host(
    moving, tmp_path, has_cwd, mode, lost_hosts
):
    moving.session = replace(moving.session, cwd=str(tmp_path) if has_cwd else None)
    moving.rules = replace(moving.rules, mode=mode)
    for host in lost_hosts:
        moving.start(host, "touch ~/partial")
        moving.settle(moving.place.state)
    assert moving.run("b", "ls ~; touch ~/work") == []
    assert moving.session.home.has_files and not moving.warnings


@pytest.mark.parametrize(("was_held", "warnings"), [(False, []), (True, ["files_lost"])])
def test_session_without_files_loses_none_unless_it_was_held_for_an_upload(moving, was_held, warnings):
    moving.rules = replace(moving.rules, mode=HomeMode.LOCAL)
    moving.run("a", "true")
    if was_held:
        moving.settle(as_resumed(moving.session.home))
    moving.run("b", "true")
    assert moving.warnings == warnings


def test_conversation_that_outlives_the_files_of_an_unsaved_attempt_is_warned(moving):
    moving.start("a", "touch ~/talk partial")
    moving.settle(moving.place.state)
    shutil.rmtree(moving.place.cwd)
    assert (moving.run("a", "ls ~"), moving.warnings) == (["talk"], ["files_lost"])


def test_working_directory_that_is_never_saved_does_not_hold_the_session(moving):
    moving.options = {"work_limit": 0}
    moving.run("a", "touch file ~/talk")
    assert (moving.run("b", "ls; ls ~"), moving.warnings) == (["talk"], ["files_lost"])


def test_changing_the_blob_store_keeps_the_files(moving, tmp_path):
    moving.run("a", "echo x > file")
    moving.blobs = DirectoryBlobs(tmp_path / "new-store")
    assert not moving.evict("a")
    moving.run("a", "true")
    assert (moving.run("b", "cat file"), moving.warnings) == (["x"], [])


@pytest.mark.parametrize("damage", ["deleted", "truncated", "replaced"])
def test_damaged_snapshot_falls_back_to_the_newest_complete_one(moving, damage):
    moving.run("a", "echo good > file")
    moving.run("a", fill("file"))
    pack = max(moving.blobs.keys("homes/"), key=moving.blobs.size)
    moving.blobs.put(pack, moving.blobs.get(pack)[:500])
    if damage == "deleted":
        moving.blobs.delete(pack)
    if damage == "replaced":
        SnapshotStore(moving.blobs, "ses_1").write(Path(pack).name, bytes(100_000))
    moving.accept_loss("b")
    assert (moving.run("b", "cat file"), moving.warnings) == (["good"], ["files_outdated"])


@pytest.mark.parametrize("pattern", ["s00000002-*", "p2-*"])
def test_snapshot_that_a_run_continued_without_never_expires(moving, pattern):
    moving.options = {"history": timedelta(0)}
    moving.run("a", "echo old > file")
    moving.run("a", "echo new > file")
    lost = moving.session.home.snapshot
    blob = next((moving.root / "blobs/homes/ses_1").glob(pattern))
    blob.rename(moving.root / "away")
    moving.accept_loss("b")
    for number in range(3):
        moving.run("b", f"echo {number} > file")
    [warning] = moving.session.home.warnings
    assert blob.name in warning.message and warning.message.endswith(f"fork ses_1 --snapshot {Path(lost).name}")
    assert BlobSnapshots(moving.blobs, 0).collect(moving.session, timedelta(0)) == 1
    (moving.root / "away").rename(blob)
    moving.settle(replace(moving.session.home, snapshot=lost))
    assert moving.fork().run("c", "cat file") == ["new"]


@pytest.mark.parametrize("path", ["../escaped", "link/escaped"])
def test_manifest_cannot_write_outside_the_directory(moving, tmp_path, path):
    nodes = (Node("link", stat.S_IFLNK, 0, [], str(tmp_path)), Node(path, stat.S_IFREG, 0, [], ""))
    store, manifest = SnapshotStore(moving.blobs, "ses_1"), "\n".join(map(Node.encode, nodes)).encode()
    store.write("p1-a", manifest)
    tree = Tree("/w", {Chunk(hash_chunk(manifest), "p1-a", 0, len(manifest)).encode(): ["p1-a"]}, [], [], [])
    key = store.commit(Snapshot({"work": tree}, "p", None), 1)
    moving.settle(SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", snapshot=key))
    moving.accept_loss("a")
    assert (moving.run("a", "ls"), list(tmp_path.rglob("escaped"))) == ([], [])


@pytest.mark.parametrize(("days", "content", "warnings"), [(7, "0", []), (0, "4", ["files_outdated"])])
@pytest.mark.parametrize("host", ["a", "b"])
def test_restored_database_finds_its_snapshot_or_the_newest(moving, host, days, content, warnings):
    moving.options = {"history": timedelta(days=days)}
    moving.run("a", "echo 0 > file")
    backup = moving.session
    for number in range(1, 5):
        moving.run("a", f"echo {number} > file")
    moving.session = backup
    if warnings:
        moving.accept_loss(host)
    assert (moving.run(host, "cat file"), moving.warnings) == ([content], warnings)


def test_collection_frees_replaced_content(moving):
    for _ in range(6):
        moving.run("a", fill("file"), history=timedelta(0))
    assert moving.stored_bytes < 210_000


def test_stale_owner_does_not_collect_a_save_in_progress(moving, monkeypatch):
    for number in range(3):
        moving.run("a", f"echo {number} > file")
    moving.start("a", "echo stale > file")
    stale, commit = moving.place, SnapshotStore.commit

    def collect_then_commit(*arguments):
        monkeypatch.undo()
        moving.homes("a", history=timedelta(0)).save(stale, moving.session, moving.rules)
        return commit(*arguments)

    monkeypatch.setattr(SnapshotStore, "commit", collect_then_commit)
    moving.run("b", "echo new > other")
    assert (moving.run("c", "cat file other"), moving.warnings) == (["2", "new"], [])


@pytest.mark.parametrize("mode", [HomeMode.LOCAL, HomeMode.ARCHIVED])
def test_eviction_waits_for_a_current_snapshot(moving, mode):
    moving.rules = replace(moving.rules, mode=mode)
    moving.run("a", "echo saved > file")
    shell(moving.place.cwd, "echo later > upload")
    assert not moving.evict("a")
    moving.run("a", "true")
    assert not moving.homes("a").evict(moving.session, moving.rules, is_idle=lambda: False)
    assert moving.evict("a") and not os.path.exists(moving.place.cwd)
    assert (moving.run("a", "cat file upload"), moving.warnings) == (["saved", "later"], [])


def test_closed_session_is_evicted_with_its_rebuildable_directories_and_cleaned_up(moving, tmp_path):
    moving.run("a", fill("target/t"), work_limit=50_000)
    shell(moving.place.home, "echo bye > written-on-exit")
    moving.session = replace(moving.session, state=SessionState.CLOSED)
    assert moving.evict("a") and moving.set_aside("a") == {"written-on-exit": "bye\n"}
    cleanup = DirectoryCleanup(tmp_path / "a" / "homes", tmp_path / "a" / "work", GitWorktrees())
    cleanup.remove(cleanup.next_batch(1)[0].session_id)
    cleanup.empty_trash()
    assert list((tmp_path / "a").rglob("*ses_1*")) == []


@pytest.mark.parametrize(("path", "evicted"), [("logs", False), ("node_modules", True), ("excluded", True)])
def test_reopened_session_keeps_omitted_files_or_is_told_of_their_loss(moving, path, evicted):
    moving.options = {"work_limit": 50_000, "work_exclude": ("ex*",)}
    moving.run("a", f"touch source; {fill(f'{path}/file')}")
    moving.session = replace(moving.session, state=SessionState.CLOSED)
    assert moving.evict("a") is evicted
    moving.session = replace(moving.session, state=SessionState.OPEN)
    assert (path not in moving.run("a", "ls")) is evicted
    assert [each.message for each in moving.place.warnings] == [f"the run started without {path}"] * evicted


@pytest.mark.parametrize(
    ("used", "free_gib", "expected"), [(0.7, 1, False), (0.8, 4, True), (0.85, 90, False), (0.92, 90, True)]
)
def test_eviction_starts_before_pressure(used, free_gib, expected):
    assert needs_disk_space(Usage(disk=used, disk_free=free_gib << 30), pressure=0.95) is expected


@pytest.mark.parametrize("host", ["a", "b"])
def test_stale_git_locks_are_removed(moving, host):
    moving.run("a", "git init -q app; cd app; touch yarn.lock .git/index.lock .git/HEAD.lock")
    assert moving.run(host, "cd app; git add -A; git commit -qm one; git ls-files") == ["yarn.lock"]


def test_fork_is_relocated_and_outlives_its_source(moving, tmp_path):
    moving.rules = replace(moving.rules, same_cwd=True, relocate=("config", "projects/*"), rebuilt=("*.sqlite",))
    project = "~/projects/$(printf %s $PWD | tr -c A-Za-z0-9 -)"
    moving.run("a", f"pwd > ~/config; mkdir -p {project}; echo talk > {project}/log; touch ~/state.sqlite")
    fork = moving.fork()
    shutil.rmtree(tmp_path / "blobs" / "homes" / "ses_1")
    assert fork.run("b", f"cat ~/config {project}/log; ls ~") == [fork.place.cwd, "talk", "config", "projects"]
    assert (fork.place.forked, fork.place.lost, fork.warnings) == (True, None, [])


def test_eviction_keeps_home_files_that_are_only_named_like_caches(moving):
    kept = ["./.bun/bin/bun", "./.local/lib/node_modules/tool/index.js", "./shop/src/Cache/Store.php"]
    caches = [".cache/pip/wheel", ".config/agent/node_modules/plugin", ".agent/state.json.lock"]
    moving.run("a", "; ".join(fill(f"~/{path}", 9) for path in kept + caches))
    assert moving.evict("a")
    assert sorted(moving.run("a", "cd; find . -type f")) == kept


def test_fork_does_not_write_to_its_source_through_links_or_nested_worktrees(moving):
    moving.run("a", "git init -q; git commit -q --allow-empty -m base; git worktree add -q side")
    moving.run("a", "echo source > file; ln -s $PWD/file ~/link; pwd > log")
    fork, state = moving.fork(), "cat file log; git log -1 --format=%s side --"
    fork.run("a", "echo fork > ~/link; git -C side commit -q --allow-empty -m fork")
    assert moving.run("a", state) == ["source", moving.place.cwd, "base"]
    assert fork.run("a", state) == ["fork", moving.place.cwd, "fork"]


def test_virtual_environment_follows_repeated_forks(moving):
    editable = "mkdir src; touch src/app.py; echo $PWD/src > $(echo env/lib/*/site-packages)/app.pth"
    moving.run("a", f"{sys.executable} -m venv --without-pip env; {editable}")
    for name in ("ses_2", "ses_3"):
        moving = moving.fork(name)
        found = moving.run("a", ". env/bin/activate; python -c 'import app, sys; print(sys.prefix, app.__file__)'")
        assert found == [f"{moving.place.cwd}/env", f"{moving.place.cwd}/src/app.py"]


def test_files_are_read_from_a_snapshot(moving):
    moving.run("a", "mkdir src; echo code > src/app; ln -s app src/link")
    directory, content = BlobSnapshots(moving.blobs, 100).open(moving.session), io.BytesIO()
    directory.read("src/app", content)
    assert content.getvalue() == b"code\n"
    assert [(each.name, each.size) for each in directory.entries("src")] == [("app", 5), ("link", None)]
    with pytest.raises(NotFound):
        directory.entries("missing")
    with pytest.raises(Conflict):
        directory.read("src/link", content)


@pytest.mark.parametrize("window", [1, 3, 100])
@pytest.mark.parametrize(("path", "after"), [("", ""), ("a", ""), ("a", "a/b"), ("a", "a/z"), ("a.b", ""), ("e", "")])
def test_page_of_a_snapshot_equals_that_of_its_directory(moving, monkeypatch, window, path, after):
    monkeypatch.setattr(access, "_WINDOW_ENTRIES", window)
    moving.run("a", "mkdir -p a/b a/objects e; touch a.b a/b.c a/b/c a/objects/o a/z; ln -s z a/l; chmod +x a/z")
    saved = BlobSnapshots(moving.blobs, 100).open(moving.session)
    packed = [io.BytesIO(), io.BytesIO()]
    saved.pack(PageRequest(path, after), packed[0])
    LocalDirectory(Path(moving.place.cwd), AgentUser(), 100, (), ()).pack(PageRequest(path, after), packed[1])
    assert packed[0].getvalue() == packed[1].getvalue()


def measure_first_page(moving, files):
    """Return the peak memory of a download from a snapshot whose manifest has one pack for each 100 files."""
    store, manifest = SnapshotStore(moving.blobs, "ses_1"), {}
    for part in range(files // 100):
        lines = "\n".join(Node(f"{part}-{number}", stat.S_IFREG, 0, [], "").encode() for number in range(100)).encode()
        store.write(pack := f"p{files}-{part}", lines)
        manifest[Chunk(hash_chunk(lines), pack, 0, len(lines)).encode()] = [pack]
    key = store.commit(Snapshot({"work": Tree("/w", manifest, [], [], [])}, "p", None), files)
    moving.settle(SessionHome(mode=HomeMode.ARCHIVED, host="h", place="p", cwd="/w", snapshot=key, generation=files))
    tracemalloc.start()
    try:
        BlobSnapshots(moving.blobs, 0).open(moving.session).pack(PageRequest(), io.BytesIO())
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_memory_of_a_download_does_not_grow_with_the_manifest(moving, monkeypatch):
    monkeypatch.setattr(access, "_WINDOW_ENTRIES", 1000)
    monkeypatch.setattr(pages, "PAGE_BYTES", 1)
    assert measure_first_page(moving, 10_000) < 1.5 * measure_first_page(moving, 2000)


def test_tar_archives_are_restored_and_stay_until_a_snapshot_succeeds(moving):
    store_archives(moving, {"conversation": b"talk "}, {"src/app": b"code"})
    assert moving.run("a", f"cat ~/conversation src/app; {fill('large')}", work_limit=50_000) == ["talk", "code"]
    moving.accept_loss("b")
    assert (moving.run("b", "cat ~/conversation src/app"), moving.warnings) == (["talk", "code"], ["files_outdated"])
    assert moving.run("c", "cat ~/conversation src/app") == ["talk", "code"]


def test_directory_that_the_first_release_never_archived_is_set_aside(moving):
    moving.start("a", "echo W > w")
    store_archives(moving, {"conversation": b"talk"})
    moving.accept_loss("b")
    assert (moving.run("b", "cat ~/conversation; ls"), moving.warnings) == (["talk"], ["files_lost"])
    moving.run("a", "true")
    assert moving.set_aside("a") == {"w": "W\n"}


def test_tar_archive_cannot_write_outside_the_home(moving, tmp_path):
    names = dict.fromkeys(("../evil", f"{tmp_path}/evil", "link/evil"), b"x")
    store_archives(moving, {"link": tmp_path, **names})
    moving.accept_loss("a")
    moving.run("a", "true")
    assert list(tmp_path.rglob("evil")) == [Path(moving.place.home) / "link" / "evil"]


def test_save_parses_only_the_part_that_changed(moving, monkeypatch):
    monkeypatch.setattr("oah.adapters.homes.snapshots.index._ENTRIES_PER_PART", 8)
    monkeypatch.setattr(writer, "is_recent", lambda status: False)
    moving.run("a", "seq 400 | split -l 1")
    moving.start("a", "echo edited >> xaa")
    decode, lines = writer.Node.decode, []
    monkeypatch.setattr(writer.Node, "decode", lambda line: lines.append(line) or decode(line))
    moving.settle(moving.save("a"))
    assert 0 < len(lines) < 50
    assert moving.run("b", "cat xaa; cat x* | wc -l") == ["1", "edited", "401"]


def test_moved_directory_is_not_stored_again(moving, monkeypatch):
    monkeypatch.setattr("oah.adapters.homes.snapshots.index._ENTRIES_PER_PART", 8)
    moving.run("a", "mkdir z; head -c 2000000 /dev/urandom | split -b 20000 - z/")
    moving.run("a", "mv z a")
    assert moving.stored_bytes < 2_200_000


@pytest.mark.parametrize("damage", [lambda data: data[:2000], lambda data: data[:2000] + bytes(900) + data[2900:]])
def test_damaged_index_loses_no_file(moving, monkeypatch, damage):
    monkeypatch.setattr("oah.adapters.homes.snapshots.index._ENTRIES_PER_PART", 8)
    moving.run("a", "seq 100 | split -l 1")
    index = moving.root / "a/work/.ses_1.index"
    index.write_bytes(damage(index.read_bytes()))
    moving.run("a", "echo 101 > z")
    assert moving.run("b", "cat *") == [str(number) for number in range(1, 102)]


def begin_long_session(moving, monkeypatch):
    """Give the session a long history and keep its worker on the host `a`. Return the later listings of blobs."""
    homes, keys, listings = moving.homes("a"), moving.blobs.keys, []
    moving.run("a", f"{fill('large')}; echo 0 > f")
    moving.settle(replace(moving.session.home, generation=1000))
    monkeypatch.setattr(moving, "homes", lambda host, new=moving.homes: homes if host == "a" else new(host))
    moving.run("a", "echo 1 > f")
    monkeypatch.setattr(moving.blobs, "keys", lambda prefix: listings.append(prefix) or keys(prefix))
    return listings


def test_long_session_saves_without_listing_its_blobs(moving, monkeypatch):
    listings = begin_long_session(moving, monkeypatch)
    for command in ("true", "echo 2 > f", "echo 3 > f"):
        moving.run("a", command)
    assert listings == []
    assert BlobSnapshots(moving.blobs, 0).collect(moving.session, timedelta(0)) == 3
    assert (moving.run("b", "cat f; wc -c < large"), moving.warnings) == (["3", "100000"], [])


@pytest.mark.parametrize("command", ["true", "echo 2 > f"])
@pytest.mark.parametrize("lost", ["pack", "record"])
def test_long_session_replaces_a_lost_blob_in_its_next_save(moving, monkeypatch, lost, command):
    begin_long_session(moving, monkeypatch)
    pack = max(moving.blobs.keys("homes/"), key=moving.blobs.size)
    moving.blobs.delete(pack if lost == "pack" else moving.session.home.snapshot)
    moving.run("a", command)
    assert (moving.run("b", "wc -c < large"), moving.warnings) == (["100000"], [])


def test_long_sessions_save_follows_a_checkpoint_that_was_not_recorded(moving, monkeypatch):
    begin_long_session(moving, monkeypatch)
    moving.start("a", "echo 2 > f")
    unrecorded = moving.checkpoint("a", record=False)
    moving.work("echo 3 > f")
    assert moving.save("a").generation > unrecorded.generation
