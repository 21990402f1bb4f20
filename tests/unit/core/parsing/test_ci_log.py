"""The excerpt of a CI log shows the failure, wherever that is."""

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


def test_long_output_keeps_both_ends_and_says_what_is_missing():
    text = excerpt_failure("first" + "x" * MAX_EXCERPT_CHARACTERS + "last")
    assert text.startswith("first") and text.endswith("last") and "[9 characters are left out]" in text
