"""Tests for the ways in which users write settings, as `oah config show` reports them."""

import json
import os
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from click.testing import CliRunner, Result

from oah.cli.main import oah
from oah.runtime.running_stack import publish_settings
from oah.settings import Settings
from tests.support.source import ROOT


@pytest.fixture(autouse=True)
def _isolated(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    with mock.patch.dict(
        os.environ, {name: value for name, value in os.environ.items() if not name.startswith("OAH_")}, clear=True
    ):
        yield


def show(*args: str, **env: str) -> Result:
    return CliRunner().invoke(oah, ["config", "show", "--json", *args], env=env, catch_exceptions=False)


def values(*args: str, **env: str) -> dict[str, object]:
    result = show(*args, **env)
    assert (result.exit_code, result.stderr) == (0, "")
    return {item["env"]: item["value"] for item in json.loads(result.stdout)["items"]}


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("OAH_LOG_FORMAT", "JSON", "json"),
        ("OAH_AUTH", " OFF\r", "off"),
        ("OAH_API_PORT", "tcp://10.0.0.1:80", 8787),
        ("OAH_GATEWAY_PORT", "tcp://10.0.0.1:4222", None),
        ("OAH_WORKER__PROFILES", "shell, python", ["shell", "python"]),
        ("OAH_WORKER__PROFILES", '["shell"]', ["shell"]),
        ("OAH_WORKER__REPOSITORIES", "/srv", ["/srv"]),
        ("OAH_CHILDREN__AGENTS", "*", ["*"]),
        ("OAH_WORKER__PARKED", "none", None),
        ("OAH_WORKER__NAME", "none", "none"),
        ("OAH_WORKER__SLOTS", '"4"', 4),
        ("OAH_SCALE__TARGET", "None", "none"),
        (
            "OAH_SCALE__POOLS",
            '{"gpu-a": {"drain_seconds": "1m"}}',
            {"gpu-a": {"drain_seconds": 60, "single_use": False, "spares": 1}},
        ),
        ("OAH_LEASE_SECONDS", "1min", 60),
        ("OAH_RETENTION__RUNS_DAYS", "2w", 14),
        ("OAH_RETENTION__RUNS_DAYS", "99999", 99999),
        ("OAH_LIMITS__BODY_BYTES", "8MB", 8_000_000),
        ("OAH_REDIS_URL", "valkeys://:pw@cache\n", "rediss://:***@cache"),
        ("OAH_REDIS_URL", "", "memory://"),
        ("OAH_DATABASE_URL", "postgresql+psycopg2://db/oah", "postgresql://db/oah"),
        ("OAH_DATABASE_URL", "host=db password=pw", "host=db password=***"),
        ("OAH_API_URL", "https://me:pw@api", "https://me:***@api"),
        (
            "OAH_HOOKS",
            '[{"name": "a", "when": "before_run", "url": "https://h?token=pw"}]',
            [{"name": "a", "when": ["before_run"], "url": "https://h?token=***", "timeout_seconds": 10}],
        ),
    ],
)
def test_value_formats(name: str, text: str, expected: object) -> None:
    assert values(**{name: text})[name] == expected


def test_empty_values_and_variables_of_other_owners_change_nothing() -> None:
    assert values() == values(
        OAH_DATA_DIR="",
        OAH_API_SERVICE_HOST="a",
        OAH_API_PORT_80_TCP_ADDR="a",
        OAH_SECRET_TOKEN="a",
        PORT="1",
        DATABASE_URL="a",
    )


def test_key_is_stripped_but_a_password_keeps_its_quotes() -> None:
    os.environ.update(OAH_API_KEY=" oahk_a\r\n", OAH_GATEWAY__PASSWORD="'a' \n")
    settings = Settings()
    assert (settings.api_key.get_secret_value(), settings.gateway.password.get_secret_value()) == ("oahk_a", "'a' ")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_windows_files_load_in_order_of_precedence(encoding: str) -> None:
    Path("oah.toml").write_bytes('[Worker]\r\nslots = 1\r\nname = "a"\r\ngit-seconds = "1m"\r\n'.encode(encoding))
    os.environ["OAH_CONFIG"] = "oah.toml"
    Path(".env").write_bytes('export OAH_WORKER__SLOTS=2\r\nOAH_WORKER__NAME="b" # note\r\n'.encode(encoding))
    assert "pass --env-file .env" in show().stderr
    found = values("--env-file", ".env", OAH_WORKER__SLOTS="3")
    assert [found[f"OAH_WORKER__{name}"] for name in ("SLOTS", "NAME", "GIT_SECONDS")] == [3, "b", 60]


@pytest.mark.parametrize(
    ("toml", "env", "code", "message"),
    [
        ("databse_url = 'x'", {}, 0, "'databse_url' in oah.toml is ignored; did you mean 'database_url'?"),
        ("[workers]\nslots = 1", {}, 0, "did you mean 'worker.slots'?"),
        ("[api]\nport = 1", {}, 0, "did you mean 'api_port'?"),
        ("", {"OAH_WORKER_SLOTS": "1"}, 0, "did you mean 'OAH_WORKER__SLOTS'?"),
        ("", {"OAH_CONFIG": "nope.toml"}, 0, "nope.toml is not a file"),
        ("[worker]\nslot = 1", {}, 2, "worker.slot in oah.toml: unknown setting; did you mean 'slots'?"),
        ("", {"OAH_WORKER": "4"}, 2, "OAH_WORKER: "),
        ("", {"OAH_LOG_LEVEL": "loud"}, 2, "OAH_LOG_LEVEL: Input should be 'debug'"),
        ("slots", {}, 2, "oah.toml, line 1: "),
        ("api_port\u00a0= 1", {}, 2, "replace the invisible characters"),
        ("```toml\napi_port = 1\n```", {}, 2, "remove the Markdown fence"),
    ],
)
def test_mistakes_are_reported(toml: str, env: dict[str, str], code: int, message: str) -> None:
    Path("oah.toml").write_text(toml)
    os.environ["OAH_CONFIG"] = "oah.toml"
    result = show(**env)
    assert result.exit_code == code
    assert message in result.stderr


def test_invalid_env_file_is_reported_without_its_contents() -> None:
    Path("env").write_text('A=1\n\nOAH_API_KEY="hunter2\n')
    assert show("--env-file", "env").stderr == "error: env, line 3: expected NAME=value\n"


def test_joined_env_files_with_byte_order_marks_lose_no_setting() -> None:
    parts = ("OAH_WORKER__NAME=b\r\n", "# Second file\r\n", "OAH_WORKER__SLOTS=13\r\n")
    Path("env").write_bytes(b"".join(part.encode("utf-8-sig") for part in parts))
    found = values("--env-file", "env")
    assert (found["OAH_WORKER__NAME"], found["OAH_WORKER__SLOTS"]) == ("b", 13)


def test_procfile_uses_the_platform_variables() -> None:
    os.environ.update(PORT="5000", DATABASE_URL="postgres://db/oah", REDIS_URL="redis://cache")
    commands = dict(line.split(": ") for line in (ROOT / "Procfile").read_text().splitlines())
    assert all("--platform-env" in command for command in commands.values())
    api = oah.commands["api"]  # Loading a command adds its global options.
    api.make_context("oah-api", commands["api"].split()[1:])
    settings = Settings()
    assert (settings.api_host, settings.api_port) == ("0.0.0.0", 5000)
    assert (settings.database, settings.broker) == ("postgres://db/oah", "redis://cache")


def test_settings_of_oah_up_apply_only_while_it_runs() -> None:
    Path(".oah").mkdir()
    with publish_settings(Path(".oah"), {"redis_url": "embedded://"}):
        derived = json.loads(show().stdout)["derived"]
        assert (derived["broker"], derived["recovery_strategy"]) == ("embedded://", "requeue_running")
        assert values(OAH_REDIS_URL="redis://mine")["OAH_REDIS_URL"] == "redis://mine"
    assert values()["OAH_REDIS_URL"] == "memory://"


@pytest.mark.parametrize("words", ["--platform-env db upgrade", "db upgrade --platform-env"])
def test_any_command_can_use_the_platform_database(words, tmp_path):
    env = {"DATABASE_URL": f"sqlite:///{tmp_path}/platform.db"}
    result = CliRunner().invoke(oah, words, env=env, catch_exceptions=False)
    assert (result.exit_code, result.stderr) == (0, "")
    assert [path.name for path in tmp_path.rglob("*.db")] == ["platform.db"]


@pytest.mark.parametrize(
    ("env", "warnings"),
    [
        ({"DATABASE_URL": "postgres://user:hunter2@db/oah"}, [1, 0]),
        ({"DATABASE_URL": "postgres://db/oah", "OAH_DATABASE_URL": "sqlite:///chosen.db"}, [0, 0]),
        ({"DATABASE_URL": ""}, [0, 0]),
    ],
)
def test_creating_a_database_beside_the_platforms_gives_a_warning(env, warnings):
    errors = [CliRunner().invoke(oah, "db upgrade", env=env, catch_exceptions=False).stderr for _ in warnings]
    assert [each.count("--platform-env") for each in errors] == warnings
    assert "hunter2" not in errors[0]
