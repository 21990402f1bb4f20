"""Check that `.ci/run`, the Makefile and the workflow run every test and report every failure."""

import os
import re
import shutil
import subprocess
import sys

import pytest
import yaml

from tests.support.plugins.suites import SLOW_FOLDERS, SYSTEM_FOLDERS
from tests.support.source import ROOT


def write_program(path, script):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.fixture
def ci(tmp_path):
    """Run `.ci/run` with a `make` that prints its target, and fails for the targets in `failing`.

    A copy of the script gets an `as-user` that only marks its commands, so no user is created.
    """
    write_program(tmp_path / ".ci/as-user", '[ "$1" = --reset ] && echo reset || { echo "as user: $3"; exec "$@"; }')
    script = shutil.copy(ROOT / ".ci/run", tmp_path / ".ci")

    def run(*groups, failing="none"):
        cache = '$(echo "$PYTEST_ADDOPTS" | sed -E "s/.*cache_dir=([^ ]*).*/\\1/")/v/cache'
        record = f'case "$*" in test*) mkdir -p {cache}; echo failed > {cache}/lastfailed;; esac'
        write_program(tmp_path / "make", f'shift; echo "made $*"; case "$*" in {failing}) {record}; exit 2;; esac')
        env = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        done = subprocess.run([script, *groups], env=env, capture_output=True, text=True)
        return done, re.findall(r"^made (?!setup|bytecode|agents)(.*)", done.stdout, re.MULTILINE)

    return run


@pytest.fixture
def make(tmp_path):
    """Run a target with a `python` that prints its arguments, and fails if they match `failing`."""

    def run(*arguments, failing="none"):
        write_program(tmp_path / "bin/python", f'echo "$*"; case "$*" in {failing}) exit 1;; esac')
        installed = ["-o", "system-packages", "-o", f"{tmp_path}/.installed-dev", f"VENV={tmp_path}"]
        env = {"PATH": os.environ["PATH"]}
        done = subprocess.run(["make", *installed, *arguments], cwd=ROOT, env=env, capture_output=True, text=True)
        return done, re.findall(r"^-m pytest (.*)", done.stdout, re.MULTILINE)

    return run


def test_failed_group_does_not_hide_the_others(ci):
    done, targets = ci(failing="lint|test-system")
    assert (done.returncode, targets) == (1, ["lint", "demo", "test", "test-slow", "test-system", "repeat-failed"])
    summary = [line.split()[:2] for line in done.stdout.partition("==> summary\n")[2].splitlines()]
    assert summary == [["lint", "FAILED"], ["demo", "ok"], ["main", "ok"], ["slow", "ok"], ["system", "FAILED"]]


@pytest.mark.parametrize(("groups", "prepared"), [((), ["bytecode", "agents"]), (("lint", "main"), ["bytecode"])])
def test_lint_prepares_only_for_the_groups_that_follow(ci, groups, prepared):
    assert re.findall(r"^made (bytecode|agents)", ci(*groups)[0].stdout, re.MULTILINE) == prepared


def test_readmes_commands_and_the_slow_suite_run_as_an_ordinary_user(ci):
    commands = re.findall(r"^(?:as user: (.*)|reset)$", ci(failing="test")[0].stdout, re.MULTILINE)
    assert commands == ["", "bytecode", "demo", "test", "repeat-failed", "test-slow"]
    assert "reset" not in ci("lint", "system")[0].stdout


def test_group_fails_although_its_tests_pass_when_they_are_repeated(ci):
    done, targets = ci("main", "lint", failing="test|lint")
    assert (done.returncode, targets) == (1, ["test", "repeat-failed", "lint"])


def test_repeated_failures_are_labelled(tmp_path):
    (tmp_path / "test_sample.py").write_text(
        "import os, pytest\n"
        "@pytest.fixture\n"
        "def leaks(): yield; assert False\n"
        "def test_good(): pass\n"
        "def test_flaky(): assert 'REPEAT' in os.environ\n"
        "def test_broken(): assert False\n"
        "def test_teardown(leaks): pass\n"
    )
    (tmp_path / "test_import.py").write_text("import missing_module")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.plugins.repeats", "--continue-on-collection-errors"]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(command, cwd=tmp_path, env=env, capture_output=True)
    command += ["--last-failed", "--label-failures"]
    output = subprocess.run(command, cwd=tmp_path, env=env | {"REPEAT": "1"}, capture_output=True, text=True).stdout
    assert sorted(re.findall(r"^(?:flaky|broken|not repeated): .*", output, re.MULTILINE)) == [
        "broken: test_import.py",
        "broken: test_sample.py::test_broken",
        "broken: test_sample.py::test_teardown",
        "flaky: test_sample.py::test_flaky",
    ]
    assert "AssertionError: assert 'REPEAT' in" in output.partition("flaky: test_sample.py::test_flaky")[2]


@pytest.mark.parametrize(
    ("arguments", "selection"),
    [
        (["test"], "not system and not slow"),
        (["test-slow"], "slow and not system and not release"),
        (["test", "ARGS=-k cancel"], "not system and not slow"),
        (["test", "ARGS=tests/model -x"], "not system"),
    ],
)
def test_main_and_slow_suites_divide_the_tests_unless_a_path_is_named(make, arguments, selection):
    _, [command] = make(*arguments)
    assert re.search(r"-m ([a-z ]+)", command)[1].removesuffix(" tests").strip() == selection
    unselected = SYSTEM_FOLDERS + (SLOW_FOLDERS if "not slow" in selection else ())
    assert {f"tests/{each}" for each in unselected} >= set(re.findall(r"--ignore=(\S+)", command))


@pytest.mark.parametrize(
    ("folder", "marks", "is_in_main"),
    [
        ("integration", ["expensive", "journey"], True),
        ("integration", ["expensive"], False),
        ("integration", ["release"], False),
        ("model", ["journey"], False),
    ],
)
def test_folder_and_marks_choose_the_suite(tmp_path, folder, marks, is_in_main):
    path = tmp_path / "tests" / folder / "test_sample.py"
    path.parent.mkdir(parents=True)
    path.write_text("\n".join(["import pytest", *(f"@pytest.mark.{each}" for each in marks), "def test_one(): ..."]))
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.plugins.suites", "--collect-only", "-m", "not slow"]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    status = subprocess.run(command, cwd=tmp_path, env=env).returncode
    assert status == (pytest.ExitCode.OK if is_in_main else pytest.ExitCode.NO_TESTS_COLLECTED)


@pytest.mark.parametrize(
    ("name", "marks", "selection", "cases"),
    [
        ("test_folds", ["expensive"], "slow and not release", [0, 7]),
        ("test_folds", ["expensive"], "release", [1, 2, 3, 4, 5, 6, 8]),
        ("test_folds", ["expensive", "journey"], "not slow", range(9)),
        ("test_sample", ["expensive"], "slow and not release", range(9)),
    ],
)
def test_slow_suite_keeps_a_sample_of_each_test_in_a_long_table(tmp_path, name, marks, selection, cases):
    path = tmp_path / f"tests/integration/attempts/{name}.py"
    path.parent.mkdir(parents=True)
    marks = ", ".join(f"pytest.mark.{each}" for each in [*marks, "parametrize('case', range(9))"])
    path.write_text(f"import pytest\npytestmark = [{marks}]\ndef test_a(case): ...\ndef test_b(case): ...")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.plugins.suites", "--co", "-q", "-m", selection]
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.check_output(command, cwd=tmp_path, env=env, text=True)
    assert re.findall(r"::(.*)", output) == [f"test_{test}[{case}]" for test in "ab" for case in cases]


def test_tests_are_compiled_after_the_installation_and_only_before_the_main_suite(ci):
    output = ci()[0].stdout
    assert output.index("made setup") < output.index("made bytecode") < output.index("made test\n")
    assert "bytecode" not in ci("lint")[0].stdout


@pytest.mark.parametrize(
    ("pip_config", "uv_status", "installers"),
    [
        ("global.extra-index-url='http://127.0.0.1:1'", 0, ["uv"]),
        ("", 1, ["uv", "pip"]),
        ("global.index-url='http://127.0.0.1:1'", 0, ["pip"]),
        (":env:.index-url='http://127.0.0.1:1'", 0, ["pip"]),
    ],
)
def test_pip_installs_if_it_has_its_own_index_or_uv_fails(tmp_path, pip_config, uv_status, installers):
    write_program(tmp_path / "bin/python", f'case "$*" in *config*) echo "{pip_config}";; *) echo "pip $*";; esac')
    write_program(tmp_path / "bin/uv", f'echo "uv $*"; exit {uv_status}')
    command, env = ["make", "setup", f"VENV={tmp_path}"], {"PATH": os.environ["PATH"]}
    output = subprocess.check_output(command, cwd=ROOT, env=env, text=True)
    assert re.findall(r"^(\w+) .* constraints.txt --editable \.\[dev]$", output, re.MULTILINE) == installers


def test_unknown_group_runs_nothing(ci):
    done, targets = ci("lint", "sytem")
    assert (done.returncode, targets) == (2, [])
    assert "'sytem'" in done.stderr and " system" in done.stderr


def test_workflow_runs_everything_that_the_script_runs_and_the_oldest_postgres(ci):
    workflow = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())
    done, targets = ci(*workflow["jobs"]["checks"]["strategy"]["matrix"]["group"])
    parts = {f"test-system PART={part}" for part in ("servers", "agents", "chaos")}
    assert (done.returncode, set(targets)) == (0, set(ci()[1]) - {"test-system"} | parts | {"test-oldest-postgres"})


def test_workflow_runs_the_release_group_every_night(ci, make):
    workflow = yaml.load((ROOT / ".github/workflows/ci.yml").read_text(), yaml.BaseLoader)
    job = workflow["jobs"]["release"]
    assert workflow["on"]["schedule"][0]["cron"].endswith(" * * *") and "'schedule'" in job["if"]
    _, targets = ci(*job["steps"][-1]["run"].removeprefix(".ci/run").split())
    done, [command] = make(*targets, failing="*pytest*")
    assert done.returncode != 0 and command.endswith("-m release")


def test_workflow_runs_the_git_tests_on_the_oldest_git_every_night(ci, make):
    job = yaml.safe_load((ROOT / ".github/workflows/ci.yml").read_text())["jobs"]["oldest-git"]
    _, targets = ci(*job["steps"][-1]["run"].removeprefix(".ci/run").split())
    done, [command] = make(*targets, failing="*pytest*")
    assert "'schedule'" in job["if"] and done.returncode != 0 and "tests/integration/git" in command


@pytest.mark.parametrize(
    ("part", "selections"),
    [
        ("", ["system and not release and not chaos", "chaos and not release"]),
        ("servers", ["system and not release and not chaos and not agents"]),
        ("agents", ["system and not release and not chaos and agents"]),
        ("chaos", ["chaos and not release"]),
    ],
)
@pytest.mark.parametrize("failing", ["none", "*pytest*"])
def test_system_suite_runs_each_selected_part_and_reports_failure(make, part, selections, failing):
    done, commands = make("test-system", f"PART={part}", failing=failing)
    assert [re.search(r"-m ([a-z ]+)", command)[1].strip() for command in commands] == selections
    assert (done.returncode == 0) == (failing == "none")


def test_passing_chaos_tests_do_not_hide_an_earlier_failure(make):
    done, commands = make("test-system", "ARGS=-x", failing="*not?chaos*")
    assert done.returncode != 0 and len(commands) == 2


def test_mistyped_path_is_named(make):
    done, commands = make("test", "ARGS=tests/unit tests/modle -x")
    assert (done.returncode, commands) == (2, []) and "'tests/modle'" in done.stderr


def test_unknown_part_runs_nothing(make):
    done, commands = make("test-system", "PART=agent")
    assert done.returncode != 0 and "'agent'" in done.stderr and not commands


@pytest.mark.parametrize(
    ("arguments", "parallel"),
    [
        ("", True),
        ("tests/unit -x", True),
        ("tests/unit/cli/test_doctor.py tests/unit/cli/test_configuration.py", True),
        ("tests/unit/cli/test_doctor.py tests/contract", True),
        ("--ignore tests/unit/cli/test_doctor.py", True),
        ("tests/unit/cli/test_*.py", True),
        ("-x tests/unit/cli/test_doctor.py", False),
        ("./tests/unit/cli/test_doctor.py -k tests", False),
        ("tests/unit/cli/test_doctor.py::test_one", False),
    ],
)
def test_single_file_runs_without_worker_processes(make, arguments, parallel):
    _, [command] = make("test", f"ARGS={arguments}")
    assert ("--numprocesses" in command) == parallel


def test_oldest_tested_postgres_is_the_oldest_promised(make):
    [promised] = re.findall(r"PostgreSQL (\d+) or later", (ROOT / "docs/how-to/postgresql.md").read_text())
    done, _ = make("--dry-run", "test-oldest-postgres")
    assert done.stdout.startswith(f"OAH_TEST_POSTGRES={promised} ")


def test_fixtures_import_no_server_or_large_library():
    """Every run of pytest pays for these imports."""
    code = (
        "import importlib, sys, tests.conftest as conftest\n"
        "for name in conftest.pytest_plugins: importlib.import_module(name)\n"
        "print(*sys.modules)"
    )
    loaded = set(subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True).split())
    assert not loaded & {"fastapi", "httpx", "psycopg", "pydantic", "redis", "sqlalchemy", "oah.adapters"}
