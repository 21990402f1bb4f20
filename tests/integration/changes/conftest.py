"""A deployment whose stored repositories are on a mock forge."""

import pytest

from tests.support.harnesses.change_world import ChangeWorld


@pytest.fixture
def world(site, monkeypatch):
    return ChangeWorld(site, monkeypatch)
