"""Find a merge commit's own changes: its difference from the merge that git would have made automatically."""

from __future__ import annotations

# `git merge-tree --write-tree` needs git 2.38. This merge uses a private index and an empty working tree instead, into
# which git writes only the files that it changes. Conflicts stay in the result, so a resolution counts as a change.
EXTRACT_OWN_CHANGES = r"""
merge_automatically() (
  export GIT_DIR="$PWD/.git" GIT_WORK_TREE="$PWD/.git/oah-merge/files" GIT_INDEX_FILE="$PWD/.git/oah-merge/index"
  export GIT_LFS_SKIP_SMUDGE=1
  trap 'rm -rf "$GIT_DIR/oah-merge"' EXIT
  rm -rf .git/oah-merge && mkdir -p "$GIT_WORK_TREE" && cd "$GIT_WORK_TREE" && g read-tree "$1" || exit
  g -c core.sparseCheckout=false merge-recursive $(g merge-base --all "$1" "$2") -- "$1" "$2" >/dev/null
  [ $? -le 1 ] || exit 1
  g ls-files -uz | cut -zf2- | uniq -z > ../conflicts
  g update-index --add --remove --replace -z --stdin < ../conflicts && tree=$(g write-tree) &&
    g commit-tree --no-gpg-sign -m merge -p "$1" -p "$2" "$tree"
)
extract_own_changes() (
  merged=$(g rev-parse "$1^1") && tree=$(g rev-parse "$1^{tree}") || exit
  for parent in $(g rev-parse "$1^@" | tail -n +2); do
    merged=$(merge_automatically "$merged" "$parent") || exit
  done
  [ "$(g rev-parse "$merged^{tree}")" = "$tree" ] ||
    { printf 'tree %s\nparent %s\n' "$tree" "$merged"; g cat-file commit "$1" | sed -n '/^author /,$p'; } |
    g hash-object -t commit -w --stdin
)
"""
"""Defines the shell function `extract_own_changes MERGE`.

It prints an ordinary commit with the merge's author, message and own changes, or nothing if there are no such changes.
"""
