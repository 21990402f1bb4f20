"""Which paths a session can access, and which missing protections its runs report."""

import pytest

from oah.core.model.fleet.protection import Protection
from oah.core.policy.isolation.protection import list_run_warnings
from oah.core.policy.isolation.sandbox import PathPolicy, is_within, list_exceptions, single_out

POLICY = PathPolicy(hidden=("/data", "/key"), readable=("/data/bin", "/usr"), writable=("/data/cache", "/key", "/tmp"))
RULES = {"/data": "hidden", "/data/bin": "read", "/data/cache": "write", "/key": "hidden"}


@pytest.mark.parametrize(
    ("path", "root", "expected"),
    [("/a", "/a", True), ("/a/b", "/a/", True), ("/a", "/", True), ("/ab", "/a", False), ("/a", "/a/b", False)],
)
def test_path_is_within_its_ancestors_only(path, root, expected):
    assert is_within(path, root) is expected


def test_rules_leave_out_what_has_no_effect_and_hiding_wins_a_tie():
    assert POLICY.rules() == RULES
    assert POLICY.rules(["/data/bin/own", "/data/cache/own"]) == RULES | {"/data/bin/own": "write"}


@pytest.mark.parametrize(("path", "is_hidden"), [("/data/db", True), ("/data/bin/x", False), ("/database", False)])
def test_longest_match_decides(path, is_hidden):
    assert POLICY.hides(path) is is_hidden
    assert (path in single_out(RULES, path)) is is_hidden
    assert single_out(RULES, path).get(path, "hidden") == "hidden"


def test_exposing_a_root_keeps_other_paths_hidden():
    assert POLICY.exposing("/data").rules() == {"/key": "hidden"}


@pytest.mark.parametrize(("root", "expected"), [("/data", ["/data/bin", "/data/cache"]), ("/data/bin", []), ("/", [])])
def test_exceptions_are_the_outermost_paths_inside_a_hidden_root(root, expected):
    assert list_exceptions(RULES | {"/data/bin/own": "write"}, root) == expected


@pytest.mark.parametrize(
    ("protection", "expects_isolation", "uses_own_sandbox", "subjects"),
    [
        (Protection(gap="no Landlock"), True, True, ["no Landlock"]),
        (Protection(gap="no Landlock"), False, False, []),
        (Protection(single_use=True), True, False, []),
        (Protection(isolation="landlock", agent_sandbox=False), True, True, ["seccomp"]),
        (Protection(isolation="landlock", agent_sandbox=False), True, False, []),
        (Protection(isolation="namespaces", agent_sandbox=True), True, True, []),
    ],
)
def test_run_reports_only_the_protections_that_it_misses(protection, expects_isolation, uses_own_sandbox, subjects):
    warnings = list_run_warnings(protection, expects_isolation=expects_isolation, uses_own_sandbox=uses_own_sandbox)
    assert all(subject in warning for subject, warning in zip(subjects, warnings, strict=True))
