# Shell functions that compare a session's branch with the server's branches.

# `includes A B` succeeds if merging B into A would change no file. Before git 2.38, B's files must be identical in A.
includes() {
  trap 'rm -f .git/oah-paths' EXIT
  g diff-tree -r --name-only "$(g merge-base "$1" "$2")" "$2" > .git/oah-paths || return
  ! g diff-tree -r --name-only "$1" "$2" | grep -qFxf .git/oah-paths ||
    { tree=$(g merge-tree --write-tree "$1" "$2" 2>/dev/null) && [ "$tree" = "$(g rev-parse "$1^{tree}")" ]; }
}

log() {
  g -c core.quotePath=true -c log.showSignature=false log --topo-order --no-color --raw --no-abbrev --no-renames \
    --no-relative --ignore-submodules=none --ignore-missing --format='%x00%H %P%n%ae %at%n%s' "$@" --
}

# Print the facts about branch $1 and base commit $2, and then the log of all arguments.
read_branches() {
  branch=$1 base=$2; shift 2
  g symbolic-ref -q HEAD || echo
  { read -r head; read -r own; read -r synced; read -r retired; read -r own_base; } <<END
$(resolve_each HEAD "refs/heads/$branch" "$SYNCED_REF" "$RETIRED_REF" "$BASE_REF")
END
  printf '%s\n' "$head" "$own" "$synced" "$retired" "$own_base"
  [ -n "$synced" ] && { g merge-base --is-ancestor "$synced" HEAD || includes HEAD "$synced"; } && echo yes || echo
  g diff-tree --quiet "$(g merge-base HEAD "$base" "$BASE_REF")" HEAD || includes "$base" HEAD && echo yes || echo
  log HEAD "refs/heads/$branch" "$SYNCED_REF" "$RETIRED_REF" "$@" "^$base" "^$BASE_REF"
}

# Print the clone's copies of the server's branches and a NUL character.
# Continue with `read_branches` only if they are those on standard input, which proves that their commits are here.
read_branches_if_current() {
  refs=$(g for-each-ref --format='%(if)%(symref)%(then)%(else)%(refname) %(objectname) %(end)' \
    refs/remotes/origin "$UPSTREAM_REF") || exit
  printf '%s\0' "$refs"
  [ "$(printf %s "$refs" | tr -d '\n')" != "$(cat)" ] || read_branches "$@"
}

# Print the first of the other arguments that has all changes of commit $1.
find_landing() {
  commit=$1; shift
  for each; do
    if includes "$each" "$commit"; then echo "$each"; break; fi
  done
}
