"""Recognize the files that control CI, reviews or agents, and decide whether their push must wait."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase

from oah.core.model.forges.review import RULES_FILE
from oah.core.model.repositories.environment_file import FILE_NAME
from oah.core.model.repositories.repository import HeldCommit
from oah.core.parsing.git_glob import matches_glob
from oah.core.policy.repositories.publishing import name_files

_CI = (
    *(f"{forge}/{kind}" for forge in (".github", ".gitea", ".forgejo") for kind in ("workflows", "actions")),
    *("*.gitlab-ci.yml", ".gitlab/ci", ".circleci", ".buildkite", ".woodpecker*", ".drone.yml", ".travis.yml"),
    *("azure-pipelines.yml", "bitbucket-pipelines.yml", "Jenkinsfile"),
)
_AGENTS = (".agents", ".mcp.json", "AGENTS.md", "AGENTS.override.md")
"""The files that several programs read. Each profile adds its own."""
_BUILT_IN = (*_CI, *_AGENTS, "CODEOWNERS", FILE_NAME, f"/{RULES_FILE}")
_PARENTS = frozenset(each.partition("/")[0] for each in _CI if "/" in each)
"""The top-level directories that hold CI files. A link with such a name can lead to other files."""
WARNING = "the push changes sensitive files: "
HELD = "publish_held"
"""The error of a run whose work waits for a writer."""
MAX_PATCH_CHARACTERS = 15_000


def select_sensitive(paths: Iterable[str], added: Sequence[str]) -> list[str]:
    """Return the paths that match a built-in or an `added` pattern.

    A pattern matches a file or a directory at any depth, unless it starts with `/` or `./`. Case is ignored. It matches
    every path that git would, and its `*` also matches a slash.
    """
    globs = [f"{each.rstrip('/')}/*" if each[:1] == "/" else f"*/{each.rstrip('/')}/*" for each in (*_BUILT_IN, *added)]
    pathspecs = [each if each.startswith(("/", "./")) else f"**/{each}" for each in added]
    return sorted(
        path
        for path in set(paths)
        if path in _PARENTS
        or any(fnmatchcase(f"/{path}/".casefold(), each.casefold()) for each in globs)
        or any(matches_glob(path, each) for each in pathspecs)
    )


def must_wait(commit: str, sensitive: Sequence[str], *, needs_release: bool, released: str | None) -> bool:
    """Return whether the push of `commit` must wait until a writer releases it.

    If the session `needs_release`, a commit with `sensitive` files waits. Once a writer has `released` one commit, the
    run may push only that commit.
    """
    return needs_release and commit != released and bool(sensitive or released)


def describe_hold(hold: HeldCommit) -> str:
    """Explain to a run's reader why nothing was pushed."""
    reason = f"changes sensitive files: {hold.files}" if hold.files else "is not the one that was released"
    return f"nothing was pushed, because commit {hold.commit[:12]} comes from an outsider's issue and {reason}"


def add_to_status(line: str, sensitive: Iterable[str]) -> str:
    """Append the names of the `sensitive` files, if any, to a pull request's status line."""
    names = name_files(list(sensitive))
    return f"{line} **Sensitive files:** {names}." if names else line
