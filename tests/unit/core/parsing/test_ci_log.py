"""The excerpt of a CI log shows the failure, wherever that is."""

import re

import pytest

from oah.core.parsing.ci_log import MAX_EXCERPT_CHARACTERS, excerpt_failure


def test_github_excerpt_is_the_failed_step_without_timestamps():
    failed = ["##[group]Run pytest", "E 3 != 4", "##[error]Process completed with exit code 1."]
    lines = ["##[group]Run pip install", "ok", *failed, "##[group]Run report", *["uploading"] * 5000]
    log = "".join(f"2026-01-01T00:00:00.1234567Z {each}\r\n" for each in lines)
    assert excerpt_failure(log).split("\n") == failed


def test_error_that_the_workflow_ignores_does_not_hide_a_later_one():
    log = "##[group]Run lint\n##[error]style\n##[group]Run test\n##[error]broken\nPost job cleanup.\ngit config"
    assert excerpt_failure(log).endswith("##[error]broken")


def test_gitea_excerpt_ends_with_the_failed_step():
    failed = "⭐ Run Main pytest\nE 3 != 4\n  ❌  Failure - Main pytest"
    assert excerpt_failure(f"⭐ Run Main pip install\nok\n{failed}\n" + "uploading\n" * 5000) == failed


def test_gitlab_excerpt_is_the_script():
    log = "pull\nsection_start:1:step_script\r\x1b[0K$ make\nfailed\nsection_end:2:step_script\r" + "upload\n" * 5000
    assert excerpt_failure(log) == "$ make\nfailed"


def test_stamped_gitlab_log_has_its_error_and_its_continued_lines():
    lines = ["00O section_start:1:step_script\r\x1b[0K", "00O+$ pytest", *["01O ." + "." * 70] * 200]
    lines += ["01O E   assert 3", "01O+ == 4", "01E ", *["01O src/a.py 10 0 100%" + " " * 50] * 400]
    excerpt = excerpt_failure("".join(f"2026-01-01T00:00:00.000000Z {each}\n" for each in lines))
    assert excerpt.startswith("$ pytest\n") and "\nE   assert 3 == 4\n\n" in excerpt and "01O" not in excerpt


def test_long_output_keeps_both_ends_and_says_what_is_missing():
    text = excerpt_failure("first" + "x" * MAX_EXCERPT_CHARACTERS + "last")
    assert text.startswith("first") and text.endswith("last") and "[9 characters are left out]" in text


@pytest.mark.parametrize(
    "failure",
    [
        "=== FAILURES ===\n___ test_a ___\n>   a * 0.1\n\x1b[31mE       TypeError: no float\x1b[0m\na.py:15: TypeError",
        "=== ERRORS ===\n___ ERROR collecting a.py ___\nImportError: no module",
        "FAIL: test_a (a.Case)\nAssertionError: 3 != 4",
        "    a_test.go:9: got 3, want 4\n--- FAIL: TestA (0.00s)",
        "  ● cart › adds\n    Expected: 4",
        " FAIL  a.test.ts > adds\nAssertionError: expected 3 to be 4",
        "  1 failing\n  1) adds",
        "---- adds stdout ----\nleft: 3",
        "Failures:\n  1) Cart adds",
        "There was 1 failure:\n1) CartTest::testAdds",
        "not ok 7 - adds\n  expected: 4",
        "CartTest > adds() FAILED\n    AssertionFailedError at CartTest.java:9",
        "[ERROR] Tests run: 3, Failures: 1\nexpected: 4",
        "  Failed CartTests.Adds [3 ms]\n  Expected: 4",
    ],
)
def test_long_test_log_keeps_its_first_failure(failure):
    passed = "test_error.py::test_failure PASSED\nERROR: logged by a test\ntest_a.py::test_a FAILED [ 9%]\n" * 500
    text = excerpt_failure(f"$ test\n{passed}{failure}\n" + "a.py:3: DeprecationWarning\n" * 500 + "1 failed")
    assert failure.replace("\x1b[31m", "").replace("\x1b[0m", "") in text
    assert text.startswith("$ test") and text.endswith("1 failed") and len(text) < MAX_EXCERPT_CHARACTERS + 100


@pytest.mark.parametrize(
    "error",
    [
        "a.c:3:1: error: unknown type",
        "a.c:3:1: fatal error: b.h: No such file",
        "error[E0308]: mismatched types",
        "src/a.ts(3,1): error TS2322: wrong type",
        "  3:1  error  'a' is unused  no-unused-vars",
        "./a.go:3:1: undefined: b",
        "[ERROR] A.java:[3,1] cannot find symbol",
        "npm error code EUSAGE",
        "ERROR: No matching distribution found",
        "Traceback (most recent call last):",
        "TypeError: a is not a function",
        "##[error]a.py is not formatted",
    ],
)
def test_long_build_log_keeps_its_first_error(error):
    noise = "Compiling error-chain, 0 errors\nb.c:1:1: warning: unused\n" * 500
    assert error in excerpt_failure(f"{noise}{error}\n{noise}error: the build failed\n{noise}")


@pytest.mark.parametrize("position", range(0, 3001, 250))
def test_excerpt_repeats_no_line_and_counts_the_rest(position):
    lines = [f"line {each}." for each in range(3000)]
    lines.insert(position, "error: broken")
    log = "\n".join(lines)
    text = excerpt_failure(log)
    gaps = re.findall(r"\n\[(\d+) characters are left out\]\n", text)
    assert "error: broken" in text and sum(map(int, gaps)) == len(log) - MAX_EXCERPT_CHARACTERS
    found = re.findall(r"line \d+\.", text)
    assert len(found) == len(set(found))
