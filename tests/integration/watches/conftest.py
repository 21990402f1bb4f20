"""A watched repository on a mock forge. A test chooses the forge by parametrizing `kind`."""

import pytest

from tests.support.harnesses.watch_world import WatchWorld
from tests.support.mocks.mock_forge import MockForge, in_process


@pytest.fixture
def kind():
    return "gitea"


@pytest.fixture
def world(store, kind, monkeypatch):
    return WatchWorld(store, in_process(MockForge(kind), monkeypatch))


@pytest.fixture
def repo(world):
    repo = world.forge.create()
    world.watch(repo)
    return repo
