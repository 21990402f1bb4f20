"""Which shared base a new session joins."""

from datetime import timedelta

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.homes.snapshots.shared_bases import SharedBaseStore
from oah.core.policy.storage import shared_bases


@pytest.mark.parametrize(("days_left", "is_joined"), [(1, True), (-1, False)])
def test_new_session_joins_no_expired_base(tmp_path, days_left, is_joined):
    blobs = DirectoryBlobs(tmp_path)
    subject = shared_bases.name_subject("workspace", "url")
    SharedBaseStore.create(blobs, subject, timedelta(days=days_left))
    assert (SharedBaseStore.find(blobs, subject) is not None) is is_joined
