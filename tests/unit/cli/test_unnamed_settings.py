"""An `oah.toml` that `OAH_CONFIG` does not name is never read, and never ignored in silence."""

import os
import shlex

import click
import pytest
from click.testing import CliRunner

from oah.cli.commands.serve import ServeCommand
from oah.cli.main import oah
from oah.settings import Settings


def list_commands(group=oah, words=()):
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from list_commands(command, (*words, name))
        else:
            yield (*words, name), command


def opens_stores(words, command):
    has_direct_option = any(each.name == "direct" for each in command.params)
    return isinstance(command, ServeCommand) or has_direct_option or words[0] in ("db", "blobs")


def list_required_arguments(command):
    for each in command.params:
        if each.name == "direct":
            yield "--direct"
        elif each.required or isinstance(each, click.Argument):
            yield from ["ses_1"] if isinstance(each, click.Argument) else [each.opts[0], "1"]


@pytest.fixture(autouse=True)
def file(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith("OAH_")]:
        monkeypatch.delenv(name)
    (tmp_path / "my app").mkdir()
    monkeypatch.chdir(tmp_path / "my app")
    (tmp_path / "my app/oah.toml").write_text("lease_seconds = 12\n")
    return tmp_path / "my app/oah.toml"


def test_servers_and_commands_that_open_the_stores_refuse_to_start(file):
    commands = {words: command for words, command in list_commands() if opens_stores(words, command)}
    assert commands.keys() >= {("up",), ("worker", "run"), ("db", "upgrade"), ("key", "create")}
    for words, command in commands.items():
        result = CliRunner().invoke(oah, [*words, *list_required_arguments(command)])
        assert (result.exit_code, "cannot start beside an oah.toml" in result.stderr) == (2, True), words
    assert os.listdir(file.parent) == [file.name]


def test_other_commands_print_the_line_that_names_the_file(file, monkeypatch):
    assert Settings().lease_seconds == 30
    line = CliRunner().invoke(oah, ["version"]).stderr.partition("run: ")[2]
    assert shlex.split(line) == ["export", f"OAH_CONFIG={file}"]
    monkeypatch.setenv("OAH_CONFIG", str(file))
    assert (Settings().lease_seconds, CliRunner().invoke(oah, ["version"]).stderr) == (12, "")
