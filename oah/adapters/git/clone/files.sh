# Shell functions that read a clone's files, and that all parts can use. `shell_prelude` defines `g` and the refs.

# shellcheck disable=SC2034 # history.sh and publication.sh read it.
SERVER_MERGE="Merge the server's changes"

# Let git use a new, empty index until the shell exits.
use_private_index() {
  export GIT_INDEX_FILE="$PWD/.git/oah-index"
  rm -f .git/oah-index .git/oah-index.lock
  trap 'rm -f .git/oah-index' EXIT
}

# Stage all files into a private index, and set `staged` to the status of `stage`.
# The agent's own index stays as it is.
stage_privately() {
  use_private_index
  cp -p .git/index .git/oah-index 2>/dev/null
  stage
  staged=$?
  [ $staged -le 1 ] || exit 1
}

# Print a line for each argument, with its object ID if it has one.
resolve_each() {
  printf '%s\n' "$@" | g cat-file --batch-check='%(objectname)' | while read -r id problem; do
    [ -z "$problem" ] || id=
    echo "$id"
  done
}

# Print the status of `stage`, the files' tree, the head and the base's tree, and then the added and modified files.
# An unborn head or a missing base is printed as an empty string.
inspect() {
  stage_privately
  tree=$(g write-tree) || exit
  { read -r head; read -r base; } <<END
$(resolve_each HEAD "$BASE_REF^{tree}")
END
  echo "$staged $tree $head $base"
  [ -z "$head" ] || g diff-tree -r -z --diff-filter=AM "$head" "$tree" --
}

refresh_index() {
  g update-index -q --unmerged --refresh >/dev/null
  [ ! -e .gitmodules ] || g submodule -q foreach --recursive 'git update-index -q --unmerged --refresh || :' >/dev/null || :
}

# Print at most $2 bytes of the file $1 and then a dot, unless the base has the same file.
read_edit() {
  [ -f "$1" ] && [ ! -L "$1" ] || return 0
  [ "$(g hash-object -- "$1")" = "$(g rev-parse -q --verify "$BASE_REF:$1")" ] || { head -c "$2" -- "$1" && echo .; }
}

# Print the paths of the tree $1 that the session itself has changed. The other arguments are pathspecs.
list_changed() {
  tree=$1; shift
  base=$(g merge-base HEAD "$UPSTREAM_REF") || base=$BASE_REF
  g diff-tree -r -z --name-only "$base" "$tree" -- "$@"
}

# Print the matches of the expression $2 in the file $3 of the tree $1, unless a file of the base has them too.
list_new_matches() {
  base=$(g merge-base HEAD "$UPSTREAM_REF") || base=$BASE_REF
  g cat-file blob "$1:$3" 2>/dev/null | grep -aoiE -- "$2" | sort -u | while IFS= read -r match; do
    g grep -qwF -e "$match" "$base" -- || printf '%s\n' "$match"
  done
}

compare_trees() {
  g diff-tree -r -z --no-abbrev --no-renames --ignore-submodules=none "$1" "$2" --
}

# Print tree $1 with the entries from standard input, which are in the format of `git update-index --index-info`.
apply_entries() {
  use_private_index
  g_whole read-tree "$1" && g_whole update-index -z --index-info && g_whole write-tree --missing-ok
}

# Remove the lock of a git that was killed. One that is still running gets five seconds to finish.
unlock_index() {
  for _ in 1 2 3 4 5; do
    [ -e .git/index.lock ] || return 0
    [ -n "$(find .git/index.lock -mmin -1)" ] || break
    sleep 1
  done
  rm -f .git/index.lock
}

# Print the tree of git's automatic merge of two commits. Conflicts stay in it, and then the status is 1.
merge_automatically() (
  scratch_files=$PWD/.git/oah-merge
  trap 'rm -rf "$scratch_files"' EXIT
  export GIT_INDEX_FILE="$scratch_files/index"
  rm -rf "$scratch_files" && mkdir "$scratch_files" || exit 128
  # shellcheck disable=SC2046 # Each merge base is an argument.
  merge_trees "$1" "$2" ours theirs '' $(g merge-base --all "$1" "$2") > "$scratch_files/result" || exit 128
  head -n 1 "$scratch_files/result"
  [ -z "$(tail -n +2 "$scratch_files/result" | tr -d '\0')" ]
)
