"""Run the scripts of setups and checks in real shells."""

import json
import subprocess

import pytest

from oah.core.policy.repositories.commands import (
    describe_ignored_failures,
    describe_skipped_entries,
    guard_lines,
    start_script,
)
from oah.core.specs.environment_file import parse_environment_file

BASH = "#!/usr/bin/env bash"


@pytest.fixture
def run(tmp_path):
    def run(step, value):
        """Return whether the step passes, its standard output and its warnings."""
        file = parse_environment_file("oah-env.toml", f"{step} = {json.dumps(value)}")
        command = getattr(file, step)
        script = start_script(command, guard_lines(command, file.check_entries))
        shell = "bash" if script.startswith(BASH) else "sh"
        done = subprocess.run([shell, "-c", script], cwd=tmp_path, capture_output=True, text=True)
        passed = done.returncode == 0
        warnings = describe_ignored_failures(step, command, done.stderr)
        warnings += describe_skipped_entries(file.check_entries, done.stderr)
        return passed, done.stdout, warnings if passed else []

    return run


@pytest.mark.parametrize("first", [[], [BASH]], ids=["sh", "bash"])
@pytest.mark.parametrize(
    "entries",
    [
        ["false && true"],
        ["! true"],
        ["true", "false && true # a comment"],
        ["", " \n true", "false && true\n\n# a comment\n", "", "# another"],
        ["true\nfalse && true"],
        ["false &&", "true"],
        ["false && \\", "true"],
        ["if true; then false && true", "fi"],
        ["if true; then", "false && true", "true", "fi"],
        ["for each in false true; do", "$each && true", "done"],
        ["lint() {", "false && true", "true", "}", "lint"],
        ["case a in", "a)", "false && true", "true", ";;", "esac"],
        ["grep -q b <<END && true", "a", "END"],
    ],
)
def test_entry_that_ends_with_a_failure_stops_the_check(run, first, entries):
    assert run("check", [*first, *entries, "echo continued"]) == (False, "", [])


@pytest.mark.parametrize("step", ["setup", "check"])
@pytest.mark.parametrize("first", [[], [BASH]], ids=["sh", "bash"])
@pytest.mark.parametrize(
    ("entries", "output"),
    [
        (["mkdir api", "cd api", "name=${PWD##*/}", "echo $name"], "api\n"),
        (["echo 'export A=1' > activate", ". ./activate", "sh -c 'echo $A'"], "1\n"),
        (["echo a \\", "b", "echo c"], "a b\nc\n"),
        (["false ||", "# a comment", "echo a |", "tr a b"], "b\n"),
        (["cat <<END", "false", "", "# text", "true", "END", "echo a"], "false\n\n# text\ntrue\na\n"),
        (["echo 'a", "false", "b'", 'echo "c', "true", 'd"'], "a\nfalse\nb\nc\ntrue\nd\n"),
        (["echo $((", "1", "+ 2", "))"], "3\n"),
        (["if", "false", "then", "echo a", "else", "echo b", "fi"], "b\n"),
        (["for each in a b", "do", "cat <<END", "true", "END", "echo $each", "done"], "true\na\ntrue\nb\n"),
        (["until", "test -e made", "do", "touch made", "done", "echo a"], "a\n"),
        (["has()", "{", "test -e $1", "}", "if has file; then echo a; fi", "has file || echo b"], "b\n"),
        (["case b in", "a) echo a ;;", "b)", "echo b", ";;", "esac"], "b\n"),
        (["false | cat", "echo $#"], "0\n"),
        (["sleep 0 &", "wait $!", "exit"], ""),
    ],
)
def test_entries_share_one_shell_and_constructs_span_them(run, step, first, entries, output):
    assert run(step, [*first, *entries]) == (True, output, [])


@pytest.mark.parametrize(
    ("step", "value"),
    [
        ("setup", ["true", "false && true", "echo continued"]),
        ("setup", "true\nfalse && true\necho continued"),
        ("check", "true\nfalse && true\necho continued"),
        ("check", ["true", "false && true\necho continued"]),
    ],
)
def test_failure_that_set_e_ignores_in_a_script_gives_a_warning(run, step, value):
    problem = f"the {step} continued although its line 2 ended with status 1: `false && true`"
    assert run(step, value) == (
        True,
        "continued\n",
        [f"{problem}; add `|| exit` to stop there, or `|| true` to allow it"],
    )


@pytest.mark.parametrize("first", [[], [BASH]], ids=["sh", "bash"])
@pytest.mark.parametrize(
    ("entries", "passes", "warns"),
    [
        (["exec true", "false"], True, True),
        (["true", "exit", "false"], True, True),
        (["test -d web || exit 0", "false || exit 1"], True, True),
        (["test -d . || exit 0", "true"], True, False),
        (["test -d . || exit 0", "exec true"], True, False),
        (["exec 2>/dev/null", "true"], True, False),
        (["test -d . || exit 0", "false && true"], False, False),
        (["set +e", "test -d . || exit 0", "false"], False, False),
    ],
)
def test_entry_that_ends_the_check_early_gives_a_warning(run, first, entries, passes, warns):
    passed, _, warnings = run("check", [*first, *entries])
    assert (passed, ["without running all its entries" in each for each in warnings]) == (passes, [True] * warns)


def test_script_that_reads_a_status_gets_it_without_a_warning(run):
    assert run("setup", ["set +e", "(exit 3)", "echo $?"]) == (True, "3\n", [])


@pytest.mark.parametrize("first", [[], [BASH]], ids=["sh", "bash"])
@pytest.mark.parametrize("entries", [["false", "true"], ["true", "false && true"], ["true", "if", "true"]])
def test_setup_fails_as_under_set_e(run, first, entries):
    assert run("setup", [*first, *entries]) == (False, "", [])


@pytest.mark.parametrize(
    ("entries", "passes"),
    [
        ([BASH, "set -euo pipefail", "names=(", "a", "b", ")", "[[ ${#names[@]} = 2 &&", "-n a", "]]"], True),
        (["#!/bin/bash", "set -o pipefail", "false | cat", "true"], False),
        (["#! /opt/other/bin/bash -l", "[[ a ]]"], True),
        (["#!/bin/bash -u", "echo $UNSET"], False),
        (["#!/usr/bin/env -S bash -eo pipefail", "false | cat"], False),
        ([BASH, "false | cat", "exit ${PIPESTATUS[0]}"], False),
        ([BASH, "shopt -s extglob", ": !(a)", "false && true", "true"], False),
    ],
)
def test_first_line_chooses_bash_and_its_options(run, entries, passes):
    assert run("check", entries)[0] is passes


@pytest.mark.parametrize("command", ["#!/bin/sh\ntrue", "#!/usr/bin/bashful\ntrue", "true\n#!/bin/bash", "bash x"])
def test_other_first_lines_keep_sh(command):
    assert start_script(command, "body") == "exec </dev/null; set -e\nbody"
