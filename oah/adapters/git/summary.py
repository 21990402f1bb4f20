"""Collect what an agent needs to describe its change."""

from __future__ import annotations

from oah.adapters.git.command import BASE_REF, UPSTREAM_REF
from oah.core.parsing.text import remove_controls
from oah.core.policy.change_texts import ChangeSummary

_TEMPLATES = r"((\.github|\.gitea|\.forgejo|docs)/)?pull_request_template(\.md|\.txt)?"
_GITLAB_TEMPLATE = r"\.gitlab/merge_request_templates/default\.md"
SUMMARIZE = f"""
upstream=$(g rev-parse -q --verify {UPSTREAM_REF} || g rev-parse --verify {BASE_REF}) &&
  base=$(g merge-base HEAD "$upstream" {BASE_REF}) || exit
part() {{ limit=$1; shift; g "$@" | head -c "$limit" | tr -d '\\0'; printf '\\0'; }}
part 3000 diff-tree -r -M --stat=120 --stat-count=40 "$base" "$1"
part 8000 diff-tree -r -M -p --no-ext-diff --no-textconv "$base" "$1"
part 3000 diff-tree -r -M --stat=120 --stat-count=40 HEAD "$1"
part 2000 log --no-show-signature --no-merges --reverse -30 --format=%s HEAD "^$upstream" ^{BASE_REF} --
part 1000 log --no-show-signature --no-merges -8 --format=%s "$upstream" --
template=$(g ls-tree --name-only "$upstream" . .github/ .gitea/ .forgejo/ docs/ .gitlab/merge_request_templates/ |
  grep -iExm1 '{_TEMPLATES}|{_GITLAB_TEMPLATE}')
[ -z "$template" ] || part 6000 cat-file blob "$upstream:$template"
"""
"""Prints the parts of a `ChangeSummary` for the tree $1. The template comes from the base branch, as on a forge."""


def parse_summary(output: str) -> ChangeSummary:
    """Parse the output of `SUMMARIZE`, without the characters that a terminal would interpret."""
    parts = (remove_controls(each).rstrip() for each in (output + "\0").split("\0"))
    files, patch, uncommitted, commits, examples, template, *_ = parts
    return ChangeSummary(
        files=files, patch=patch, uncommitted=uncommitted, commits=commits, examples=examples, template=template
    )
