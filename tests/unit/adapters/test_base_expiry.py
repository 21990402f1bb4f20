"""Which shared base a new session joins."""

from datetime import timedelta

import pytest

from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.homes.snapshots.bases import BaseStore
from oah.core.policy.storage import bases


@pytest.mark.parametrize(("days_left", "is_joined"), [(1, True), (-1, False)])
def test_new_session_joins_no_expired_base(tmp_path, days_left, is_joined):
    blobs = DirectoryBlobs(tmp_path)
    subject = bases.name_subject("workspace", "url")
    BaseStore.create(blobs, subject, timedelta(days=days_left))
    assert (BaseStore.find(blobs, subject) is not None) is is_joined
