"""Every session and run option of the commands that create work reaches the stored session or run.

The cases come from the commands' definitions, so a new option is tested, or fails here until it has a value.
"""

import json
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from oah.cli.main import oah
from oah.cli.parsing.spec_options import RUN_OPTIONS, SESSION_OPTIONS
from oah.core.options import TRIGGERED
from oah.core.parsing.git_url import name_or_url
from tests.support.harnesses.entry_points import Submitted, read_stored, stop_at_waits

pytestmark = pytest.mark.parametrize("shared_api", ["sqlite"], indirect=True)

TOMORROW = (datetime.now(UTC) + timedelta(days=1)).replace(microsecond=0).isoformat()
URL = "https://git.example.test/shop.git"
OPTIONS = {option.parameter: option for option in (*SESSION_OPTIONS, *RUN_OPTIONS)}
VALUES_BY_TYPE = {"text": "other", "integer range": "7", "float range": "1", "duration": "77", "time": TOMORROW}
VALUES = {
    "--agent": "exec",
    "--pool": "gpu",
    "--cwd": "/srv/app",
    "--worktree": "/srv/app@main",
    "--repo": "shop",
    "--env": "A=1",
    "--secret": "KEY=provider",
    "--label": "team=web",
    "--allow-host": "pkg.test",
    "--setup-host": "pkg.test",
    "--retry-on": "exit_nonzero",
    "--max-memory": "1GiB",
    "--max-cost": "2.5",
    "--mcp-servers": '{"notes": {"command": "notes"}}',
    "--output-schema": '{"type": "object"}',
    "--session-metadata": '{"ticket": 7}',
    "--metadata": '{"commit": "abc"}',
    "--attach": str(Path(__file__).parents[2] / "support" / "samples" / "attachment.txt"),
    "--delegate-to": "shell",
    "--wake": "eager",
    "--class": "subagent",
    "--on-busy": "interrupt",
    "--recovery-strategy": "fail",
}
NAMES = (f"options-{number}" for number in count())


class Commands:
    """Each public method submits the input `x` with the given options, and a repository unless that is None."""

    def __init__(self, api):
        self.api, self.client = api, api.client()

    def exec(self, words, repository):
        has_directory = repository or {"--cwd", "--worktree", "--repo"}.intersection(words)
        with pytest.raises(Submitted):
            self.invoke("exec", "x", *_choose(repository), *words, *(() if has_directory else ["--no-cwd"]))

    def session_create(self, words, repository):
        self.client.submit(self.invoke("session", "create", *_choose(repository), *words), "x")

    def run_submit(self, words, repository):
        self.invoke("run", "submit", "--by-key", next(NAMES), "x", *_choose(repository), *words)

    def run_batch(self, words, repository):
        self.invoke("run", "batch", "-", *_choose(repository), *words, text='"x"')

    def run_batch_with_short_form(self, words, repository):
        self._run_line(words, repository=repository)

    def run_batch_with_long_form(self, words, repository):
        self._run_line(words, repository=repository and name_or_url(repository))

    def schedule_create(self, words, repository):
        name = next(NAMES)
        self.invoke("schedule", "create", name, "@yearly", "x", "--class", "interactive", *_choose(repository), *words)
        self.client.trigger_schedule(name)

    def invoke(self, *words, text=None):
        env = {"OAH_API_KEY": self.api.secrets["admin"], "OAH_API_URL": self.api.url}
        result = CliRunner().invoke(oah, words, input=text, env=env, catch_exceptions=False)
        assert result.exit_code == 0, result.output
        self.errors = result.stderr
        return result.stdout.strip()

    def read_latest(self):
        return read_stored(self.api, self.client.runs(limit=1)[0]["id"], TOMORROW)

    def _run_line(self, words, **fields):
        self.invoke("run", "batch", "-", "--agent", "shell", *words, text=json.dumps({"input": "x", **fields}))


def _choose(repository):
    return ["--agent", "shell", *(("--repo", repository) if repository else ())]


@pytest.fixture
def commands(shared_api, monkeypatch):
    stop_at_waits(monkeypatch)
    commands = Commands(shared_api)
    commands.client.set_repository("shop", URL, secret="stored")
    return commands


def list_parameters(way):
    command, context = oah, click.Context(oah)
    for name in way.split("_")[:2]:
        command = command.get_command(context, name)
    return [each for each in command.params if each.name.startswith("spec_")]


def build_words(parameter, parent):
    flag = parameter.opts[0]
    if parameter.is_flag:
        return [flag]
    by_type = parameter.type.choices[-1] if isinstance(parameter.type, click.Choice) else None
    value = (
        (VALUES | {"--parent": parent, "--after": parent}).get(flag)
        or by_type
        or VALUES_BY_TYPE.get(parameter.type.name)
    )
    assert value, f"add a value for {flag}, whose type is {parameter.type.name}"
    return [flag, "all" if flag == "--permissions" else value]


def submit_over_http(commands, parameter, words, repository):
    """Send the field that an option stands for, or none."""
    session, run = {"agent": "shell"} | ({"repository": name_or_url(repository)} if repository else {}), {"input": "x"}
    if parameter is not None:
        option = OPTIONS[parameter.name]
        value = click.Command("one", params=[parameter]).make_context("one", list(words)).params[parameter.name]
        [(name, field)] = option.to_spec(value).items()
        fields = session if option in SESSION_OPTIONS else run
        fields[name] = fields[name] | field if name == "repository" and repository else field
    with commands.api.http() as api:
        created = api.post("/v1/sessions", json=session)
        assert created.is_success, created.text
        body = json.loads(json.dumps(run, default=datetime.isoformat))
        accepted = api.post(f"/v1/sessions/{created.json()['id']}/runs", json=body)
        assert accepted.is_success, accepted.text
    return commands.read_latest()


def check_options(commands, way, parameters):
    parent = commands.client.submit(commands.client.create_session("shell"), "parent")["id"]
    plain = {each: submit_over_http(commands, None, [], each) for each in (None, "shop", URL)}
    assert parameters
    for parameter in parameters:
        words, path = build_words(parameter, parent), OPTIONS[parameter.name].path
        needed = "shop" if path[0] in ("repository", "publish", "auto_publish", "require_check") else None
        repository = {"--repo": None, "--repo-secret": URL}.get(words[0], needed)
        expected = submit_over_http(commands, parameter, words, repository)
        assert expected != plain[repository], f"{words} changes nothing"
        getattr(commands, way)(words, repository)
        actual = commands.read_latest()
        assert actual[1]["options"].pop(TRIGGERED, False) is (way == "schedule_create")
        if words[0] != "--title":  # Some commands choose a default.
            actual[0]["title"] = None
        assert actual == expected, words


@pytest.mark.expensive
@pytest.mark.parametrize("way", ["exec", "session_create", "run_submit", "run_batch", "schedule_create"])
def test_command_stores_each_of_its_options(commands, way):
    check_options(commands, way, list_parameters(way))


@pytest.mark.parametrize("way", ["run_batch_with_short_form", "run_batch_with_long_form"])
def test_repository_of_a_line_keeps_the_options(commands, way):
    parameters = [each for each in list_parameters(way) if OPTIONS[each.name].path[0] == "repository"]
    check_options(commands, way, parameters)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("shop", {"name": "shop", "url": URL, "secret": "stored"}),
        ("https://git.example.test/blog.git", {"url": "https://git.example.test/blog.git", "secret": "git"}),
        ("https://other.example.test/blog.git", {"url": "https://other.example.test/blog.git", "secret": None}),
    ],
)
def test_line_replaces_the_repository_and_gets_the_secret_only_on_its_host(commands, line, expected):
    commands.run_batch_with_short_form(["--repo", URL, "--repo-secret", "git", "--base", "develop"], line)
    session = commands.client.session(commands.client.runs(limit=1)[0]["session_id"])
    assert {name: session["repository"].get(name) for name in (*expected, "base")} == expected | {"base": "develop"}


@pytest.mark.parametrize(
    ("words", "short", "long"),
    [
        (["--timeout", "5"], {"timeout": "2m"}, {"timeout_seconds": 120}),
        (["--delay", "5"], {"delay": "2m"}, {"delay_seconds": 120}),
        (["--class", "background"], {"run_class": "subagent"}, {"class": "subagent"}),
        (["--title", "t"], {"worktree": "/srv/app@main"}, {"worktree": {"repo": "/srv/app", "ref": "main"}}),
        (["--worktree", "/srv/own@next"], {"worktree": "/srv/app"}, {"worktree": {"repo": "/srv/app"}}),
        (["--title", "t"], {"attachments": VALUES["--attach"]}, {"attachments": [VALUES["--attach"]]}),
    ],
)
def test_short_and_long_form_of_a_line_store_the_same(commands, words, short, long):
    stored = []
    for fields in (short, long, {}):
        commands.invoke("run", "batch", "-", "--agent", "shell", *words, text=json.dumps({"input": "x", **fields}))
        stored.append(commands.read_latest())
    assert stored[0] == stored[1] != stored[2]


def test_batch_warns_of_session_options_that_apply_to_no_line(commands):
    line = {"input": "x", "session": commands.client.create_session("shell")["id"]}
    commands.invoke("run", "batch", "-", "--check", "true", text=json.dumps(line))
    assert "--check had no effect" in commands.errors
