"""Test resuming real agents on another worker after a mid-turn kill, for each home mode, and after a fork.

A mock model blocks the turns until the worker is dead.
"""

import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from oah.adapters.agents.logs.checkpoint import REPEAT_NOTE
from oah.adapters.mock_model import MockModel, ModelRequest, mock_model
from oah.core.dialogue.profiles import PROFILES_DIR
from tests.support.agents.real_agents import environment, path
from tests.support.harnesses.arena import FleetHarness, Own, open_fleet_harness
from tests.support.servers.servers_redis import RealServer
from tests.support.servers.servers_sql import PostgresServer

pytestmark = [pytest.mark.process, pytest.mark.system, pytest.mark.timeout(900)]

NAMES = ("codex", "claude-code")
FIRST, SECOND = "worker-1", "worker-2"
MODES = ("local", "archived", "shared")
PROFILES = Path(__file__).parents[3] / "oah" / "core" / "dialogue" / "profiles"


def _profile(name: str, mode: str) -> str:
    """Return the shipped profile with the given home mode."""
    text = (PROFILES / f"{name}.toml").read_text().replace(f'name = "{name}"', f'name = "{name}-{mode}"', 1)
    return f'{text}\n[home]\nmode = "{mode}"\n'


@pytest.fixture(scope="module")
def model() -> Iterator[MockModel]:
    with mock_model() as found:
        yield found


@pytest.fixture(scope="module")
def opened(postgres_server: PostgresServer, model: MockModel) -> Iterator[FleetHarness]:
    """Start two workers with separate data directories, common blobs and a volume for shared homes."""

    def own(directory: Path, url: str, redis: RealServer) -> Own:
        (directory / "s").mkdir()
        for data in ("d", "d2"):
            (directory / data / PROFILES_DIR).mkdir(parents=True, exist_ok=True)
            for name in NAMES:
                for mode in MODES:
                    text = _profile(name, mode)
                    (directory / data / PROFILES_DIR / f"{name}-{mode}.toml").write_text(text)
        everybody = {
            "OAH_BLOBS_DIR": f"{directory}/b",
            "OAH_HOMES_DIR": f"{directory}/s",
        }
        second = {"OAH_DATA_DIR": f"{directory}/d2"}
        return {"api": everybody, "controller": everybody, FIRST: everybody, SECOND: {**everybody, **second}}

    env = {"OAH_WORKER__PATH": path(*NAMES), "OAH_WORKER__CHECK_PROFILES": "program", "OAH_HOME_WAIT_SECONDS": "3"}
    with open_fleet_harness(postgres_server, workers=2, slots=3, env=env, own=own) as arena:
        yield arena


@pytest.fixture
def arena(opened: FleetHarness) -> FleetHarness:
    for name in (FIRST, SECOND):
        if name not in opened.fleet.pids:
            opened.fleet.restart(name)
    opened.fleet.wait_workers()
    opened.only(FIRST)
    return opened


def _model_requests(model: MockModel, mark: str) -> list[ModelRequest]:
    return [each for each in list(model.requests) if mark in each.last]


@pytest.mark.parametrize("name", NAMES)
def test_killed_agent_resumes_elsewhere(arena: FleetHarness, model: MockModel, name: str) -> None:
    env = environment(name, model.url, arena.fleet.data_dir.parent)
    sessions = {mode: arena.session(f"{name}-{mode}", env=env) for mode in MODES}
    words, marks = ({mode: secrets.token_hex(6) for mode in MODES} for _ in range(2))
    begun = [arena.submit(session, f"remember {words[mode]}") for mode, session in sessions.items()]
    assert [row["status"] for row in arena.wait_done(*begun, within=240)] == ["completed"] * 3, arena.story(*begun)

    model.hold(*marks.values())
    killed = {mode: arena.submit(session, f"go on {marks[mode]}") for mode, session in sessions.items()}
    for mode, run in killed.items():
        arena.wait(
            lambda mode=mode: _model_requests(model, marks[mode]), run, within=60, description="its model was asked"
        )
        assert arena.worker_of(run) == FIRST
    arena.fleet.kill(FIRST)
    arena.only(SECOND)
    before = len(model.requests)
    model.let_go()
    rows = arena.wait_done(*killed.values(), within=400)
    assert [row["status"] for row in rows] == ["completed"] * 3, arena.story(*killed.values())

    for mode, row in zip(MODES, rows, strict=True):
        attempt = arena.attempts(row["id"])[-1]
        kind, reason = attempt["agent"], attempt["agent_reason"]
        question = max(
            _model_requests(model, marks[mode]),
            key=lambda each: (model.requests.index(each) >= before, len(each.texts)),
        )
        context = f"{name} {mode}: {kind} {reason}\n{arena.story(row['id'])}"
        # The note follows the prompt if the program was killed before it had logged that.
        endings = (f"heard=go on {marks[mode]}", REPEAT_NOTE[-40:])
        assert any(each in " ".join((row["result"] or "").split()) for each in endings), context
        assert any(marks[mode] in each.last for each in model.requests[before:]), context
        knows = any(words[mode] in text for text in question.texts)
        assert knows and kind in ("resumed", "repaired"), context
        assert attempt["home"] == mode, context


@pytest.mark.parametrize("name", NAMES)
def test_forks_continue_independently(arena: FleetHarness, model: MockModel, name: str) -> None:
    words = {label: secrets.token_hex(6) for label in ("common", "later", "left", "right", "again")}

    def turn(session: str, label: str) -> tuple[str, set[str]]:
        """Return the run, and the labels of the prompts that the model saw."""
        [row] = arena.wait_done(arena.submit(session, f"remember {words[label]}"), within=120)
        assert row["status"] == "completed", arena.story(row["id"])
        seen = " ".join(text for request in _model_requests(model, words[label]) for text in request.texts)
        return row["id"], {each for each, word in words.items() if word in seen}

    source = arena.session(name, env=environment(name, model.url, arena.fleet.data_dir.parent))
    first, _ = turn(source, "common")
    turn(source, "later")
    fork = arena.fleet.client.fork_session(source, run_id=first)["id"]
    assert turn(fork, "right")[1] == {"common", "right"}
    assert turn(source, "left")[1] == {"common", "later", "left"}
    arena.only(SECOND)
    assert turn(arena.fleet.client.fork_session(fork)["id"], "again")[1] == {"common", "right", "again"}
