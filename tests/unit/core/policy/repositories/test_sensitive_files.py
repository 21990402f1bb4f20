"""Which files are sensitive, and when their push waits for a writer."""

import pytest

from oah.core.model.forges.review import RULES_FILE
from oah.core.model.repositories.repository import HeldCommit
from oah.core.parsing.text import reveal_controls
from oah.core.policy.repositories.sensitive_files import add_to_status, describe_hold, must_wait, select_sensitive
from tests.support.samples.git_repos import create_repository, git


@pytest.mark.parametrize(
    ("path", "added", "expected"),
    [
        (".github/workflows/ci.yml", [], True),
        (".github", [], True),
        (".github/ISSUE_TEMPLATE/bug.md", [], False),
        (".gitlab-ci.yml", [], True),
        ("docs/CODEOWNERS", [], True),
        ("app/oah-env.toml", [], True),
        ("app/.claude/settings.json", [".claude"], True),
        (".claude", [".claude"], True),
        ("lib/agents.md", [], True),
        ("my.claude/notes", [".claude"], False),
        ("src/main.py", [], False),
        ("src/main.py", ["*"], True),
        ("app/deploy/a/b", ["deploy/"], True),
        ("app/Makefile", ["/Makefile"], False),
        ("Makefile", ["/Makefile"], True),
        ("makefile", ["/Makefile"], True),
        ("deploy/eu/a-prod/run.sh", ["/deploy/*-prod/"], True),
        ("app/deploy/eu/a-prod/run.sh", ["deploy/*-prod/"], True),
        ("LATE", ["LATEX", "/LATEX"], False),
        (RULES_FILE, [], True),
        (f"app/{RULES_FILE}", [], False),
        ("deploy/eu/run.sh", ["deploy/*.sh"], True),
        ("app/deploy/run.sh", ["deploy/**/*.sh"], True),
        ("app/deploy/run.sh", ["./deploy/run.sh"], False),
        ("main.tfvars", ["**/*.tf"], False),
        ("deploy", ["deploy/**"], False),
    ],
)
def test_pattern_matches_a_file_or_directory_at_any_depth(path, added, expected):
    assert select_sensitive([path], added) == [path] * expected


@pytest.mark.parametrize(
    ("sensitive", "needs_release", "released", "expected"),
    [
        (["CODEOWNERS"], True, None, True),
        (["CODEOWNERS"], False, None, False),
        ([], True, None, False),
        (["CODEOWNERS"], True, "head", False),
        (["CODEOWNERS"], True, "older", True),
        ([], True, "older", True),
    ],
)
def test_only_the_released_commit_passes_a_hold(sensitive, needs_release, released, expected):
    assert must_wait("head", sensitive, needs_release=needs_release, released=released) is expected


@pytest.mark.parametrize(
    ("files", "reason"),
    [("`CODEOWNERS`", "changes sensitive files: `CODEOWNERS`"), ("", "is not the one that was released")],
)
def test_hold_names_its_commit_and_its_reason(files, reason):
    text = describe_hold(HeldCommit(commit="0123456789abcdef", files=files, patch="", is_complete=True))
    assert text == f"nothing was pushed, because commit 0123456789ab comes from an outsider's issue and {reason}"


@pytest.mark.parametrize(
    ("sensitive", "line"), [([], "Passed."), (["a", "b"], "Passed. **Sensitive files:** `a`, `b`.")]
)
def test_status_line_names_any_sensitive_files(sensitive, line):
    assert add_to_status("Passed.", iter(sensitive)) == line


@pytest.mark.parametrize(
    ("patch", "shown"),
    [("+\tcafé\n", "+\tcafé\n"), ("a\rb", r"a\rb"), ("\x1b[2K", r"\x1b[2K"), ("a\u202eb", r"a\u202eb")],
)
def test_held_patch_shows_its_invisible_characters(patch, shown):
    assert reveal_controls(patch) == shown


def test_pattern_matches_every_path_that_git_matches(tmp_path):
    paths = ["main.tf", "eu/main.tf", "deploy/run.sh", "deploy/a/b/Run2.sh", "pages/[id].js", "a*b"]
    repository = create_repository(tmp_path / "repository", dict.fromkeys(paths, b""))
    patterns = ["**/*.tf", "deploy/**/*.sh", "./deploy/run.sh", "**/a/**/b/**", "deploy//run.sh", "./", "[^x]ain.tf"]
    patterns += ["**/[[:upper:]]un[[:digit:]].sh", "pages/[id].js", r"pages/\[id\].*", r"a\*b", "eu/../main.tf"]
    for pattern in patterns:
        expected = set(git(repository, "ls-files", f":(glob){pattern}").split())
        assert set() < expected <= set(select_sensitive(paths, [pattern])), pattern
