"""A held patch counts as complete only if it has every byte of every file."""

import os
from datetime import timedelta
from unittest.mock import Mock

from oah.adapters.git.touched_files import PendingPush
from oah.adapters.git.transport import GitTransport
from oah.core.model.repositories.repository import GitRepository
from tests.support.samples.git_repos import create_repository


def test_patch_that_is_cut_or_lacks_a_file_is_incomplete(tmp_path):
    paths = [f"{number}.yml" for number in range(201)]
    clone = create_repository(tmp_path / "clone", dict.fromkeys(paths, "日本語\n".encode()))
    git = GitTransport(
        repository=GitRepository(url="https://forge.test/a/b"),
        credential=lambda: None,
        progress=Mock(),
        private=tmp_path,
        search_path=os.environ["PATH"],
        stall=timedelta(minutes=2),
    )
    push = PendingPush(
        git=git,
        repository=clone / ".git",
        server=clone / ".git",
        commit="HEAD",
        start="",
        base_head=None,
        replaces=None,
    )
    whole, _ = push.format_patch(paths[:1], limit=10**6)
    assert push.format_patch(paths[:1], limit=len(whole)) == (whole, True)
    assert push.format_patch(paths[:1], limit=len(whole) - 1) == (whole[:-1], False)
    assert [push.format_patch(each, limit=10**6)[1] for each in (paths[:200], paths)] == [True, False]
