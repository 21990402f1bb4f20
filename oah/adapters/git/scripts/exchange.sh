# Shell functions that move files between a lead and its children. The caller defines `g` to run git.

# Print the paths from standard input that are files or links.
keep_existing() {
  # shellcheck disable=SC2016 # The inner shell expands these.
  xargs -0 sh -c 'for path; do if [ -f "$path" ] || [ -L "$path" ]; then printf "%s\0" "$path"; fi; done' sh
}

# Print the head, the branch and the shared git directory on a line each, and then up to $1 commits with their parents.
# A clone's child has the server's commits already.
describe_history() {
  head=$(g rev-parse -q --verify HEAD)
  printf '%s\n' "$head" "$(g branch --show-current)" "$(g rev-parse --path-format=absolute --git-common-dir)"
  [ -n "$head" ] || return 0
  g rev-list --parents -1 HEAD && g rev-list --parents --ignore-missing --max-count="$1" HEAD --not "$BASE_REF" --
}

# Print a pack with the commits and trees that are given as arguments, and with all of their files.
pack_without_history() {
  g rev-list --objects --no-walk --missing=allow-any "$@" -- > "$GIT_INDEX_FILE.objects" &&
    g pack-objects -q --stdout < "$GIT_INDEX_FILE.objects"
}

# Print the ignored files and directories, without the content of the latter.
list_ignored() (
  unset GIT_INDEX_FILE
  g status --porcelain -z --no-renames --ignored=matching -unormal --ignore-submodules=all | sed -zn 's,/$,,;s/^!! //p'
)

# Print the submodules and nested repositories of tree $1 that have no checkout.
list_empty_submodules() {
  # shellcheck disable=SC2016 # The inner shell expands these.
  g ls-tree -rdz "$1" | grep -z ^160000 | cut -zf2- |
    xargs -0 sh -c 'for path; do [ -e "$path/.git" ] || printf "%s\0" "$path"; done' sh
}

# Print the files that no patch has, and that were written after the time $1. The other arguments are tests of `find`
# for the names to skip.
list_left_behind() {
  since=$1; shift
  { list_ignored; list_empty_submodules HEAD; } | sed -z 's,^,./,' |
    xargs -0r -I '{}' find '{}' \( "$@" \) -prune -o ! -type d -newermt "@$since" -print0 | head -zn 20
}

# Store the pack on standard input in a repository, which is created if necessary.
store_pack() {
  { [ -e .git ] || g init -q -b main; } && { [ -z "$1" ] || g index-pack --stdin >/dev/null; }
}

# Read the history from the git directory $1 if that has the commit $2, and also copy its refs the first time.
borrow_history() {
  rm -f .git/objects/info/alternates
  g --git-dir="$1" cat-file -e "$2" 2>/dev/null || return 0
  mkdir -p .git/objects/info && printf '%s\n' "$1/objects" > .git/objects/info/alternates || return
  [ ! -f "$1/shallow" ] || cat "$1/shallow" >> .git/shallow
  [ -e .git/packed-refs ] ||
    g --git-dir="$1" for-each-ref --format='%(objectname) %(refname)' refs/heads refs/remotes refs/tags > .git/packed-refs
}

# End the history at those of the given commits, and of its earlier ends, that lack a parent.
mark_history_ends() {
  for commit in "$@" $(cat .git/shallow 2>/dev/null); do
    for parent in $(g cat-file commit "$commit" 2>/dev/null | sed -n '/^$/q;s/^parent //p'); do
      g -c protocol.allow=never cat-file -e "$parent" 2>/dev/null || echo "$commit"
    done
  done | sort -u > .git/oah-shallow
  if [ -s .git/oah-shallow ]; then mv .git/oah-shallow .git/shallow; else rm -f .git/oah-shallow .git/shallow; fi
}

# Make commit $1 the head, on the branch $2 if that is given, and leave the files as they are. The index keeps the
# submodules' commits of tree $3, because an empty directory could not show them.
move_head() {
  head=${1:-$(g rev-parse -q --verify HEAD || commit_tree -m "Start without files" "$(g mktree </dev/null)")}
  [ -z "$2" ] || g symbolic-ref HEAD "refs/heads/$2" || return
  g update-ref HEAD "$head" && g reset -q || return
  g ls-tree -rdz "$3" | { grep -z ^160000 || :; } | g update-index -z --index-info
}

# Point the ref $1 at a new commit, whose message is on standard input. Further arguments go to `git commit-tree`.
mark_start() {
  ref=$1; shift
  commit=$(commit_tree "$@") && g update-ref "$ref" "$commit"
}

# The functions below use a child's start ref and task ref, which child_checkout.py explains.

# Print the commit with the latest files that a child has got from its lead.
find_lead_files() {
  g rev-parse -q --verify "$OAH_TASK_REF" || g rev-parse -q --verify "$OAH_START_REF"
}

# Print the tree and the message of that commit, if there is one.
describe_lead_files() {
  commit=$(find_lead_files) || return 0
  g log -1 --format=%T%n%B "$commit" --
}

# Print the tree that results if the change from tree $1 to tree $2 is made in tree $3. Tree $2 wins each conflict.
replay_change() (
  if [ "$1" = "$2" ]; then echo "$3"; exit; fi
  if [ "$1" = "$3" ]; then echo "$2"; exit; fi
  enter_scratch '-text !eol !merge' && g_whole read-tree "$3" || exit
  g_whole -c merge.directoryRenames=false merge-recursive --theirs "$1" -- "$3" "$2" >/dev/null
  [ $? -le 1 ] || exit 128
  g_whole ls-files -uz | cut -zf2- | uniq -z > ../conflicts
  [ ! -s ../conflicts ] ||
    g_whole --literal-pathspecs reset -q "$2" --pathspec-from-file=../conflicts --pathspec-file-nul || exit
  g_whole write-tree --missing-ok
)

# Print the child's own tree for the staged files. Each further line names a file with an edit that this tree cannot
# show, such as the removal of a line that came from the lead. If git cannot separate the lead's edits, they stay in.
find_own_tree() {
  if ! earlier=$(g rev-parse -q --verify "$OAH_TASK_REF^1^{tree}"); then
    expand_lfs "$OAH_START_REF" && g write-tree --missing-ok
    return
  fi
  delivered=$(g rev-parse "$OAH_TASK_REF^2^{tree}") && expand_lfs "$delivered" &&
    current=$(g write-tree --missing-ok) || return
  own=$(replay_change "$delivered" "$current" "$earlier") || own=$current
  shown=$(replay_change "$earlier" "$own" "$delivered") || shown=$delivered
  echo "$own"
  {
    g log -1 --format=%b "$OAH_TASK_REF^1" --
    g -c core.quotePath=false diff-tree -r --name-only "$shown" "$current"
  } | sed '/^$/d' | sort -u
}

# Print a new commit with the child's own tree. The body of its message has the further lines of `find_own_tree`.
commit_own_tree() {
  found=$(find_own_tree) || return
  { printf 'Own work\n\n'; printf '%s\n' "$found" | sed 1d; } | commit_tree "${found%%[!0-9a-f]*}"
}

# Remove the parents of the task ref, so that the child's own tree has all of its current files.
forget_own_tree() {
  message=$(g log -1 --format=%B "$OAH_TASK_REF" -- 2>/dev/null) || return 0
  printf %s "$message" | mark_start "$OAH_TASK_REF" "$OAH_TASK_REF^{tree}"
}

# Copy commit $1 from the private objects into the repository, which has tree $2 and the child's first files already.
keep_commit() {
  g rev-list --objects "$1" --not "$2" "$OAH_START_REF^{tree}" -- > "$GIT_INDEX_FILE.objects" &&
    g pack-objects -q --stdout < "$GIT_INDEX_FILE.objects" | (unset GIT_OBJECT_DIRECTORY; store_pack yes)
}

# Run the text $1 of populate_worktree.sh with the git directory $2, if there is anything for it to do.
populate() {
  [ -f .gitmodules ] || uses_lfs || return 0
  GIT_CONFIG_PARAMETERS="'core.hooksPath=/dev/null' 'core.fsmonitor=false' 'safe.directory=*'" \
    sh -c "$1" populate_worktree /nonexistent "" "$2" >&2 || :
}

uses_lfs() {
  [ -n "$(g ls-files ':(attr:filter=lfs)' | head -n 1)" ]
}

# Print the first LFS file that is only a pointer.
has_lfs_pointers() {
  uses_lfs && g grep -l '^version https://git-lfs' -- ':(attr:filter=lfs)' | head -n 1
}

# Print the submodules and nested repositories that are empty, or not at their commit in tree $1.
list_other_submodules() {
  g ls-tree -rdz "$1" | grep -z ^160000 | tr '\0' '\n' | while IFS= read -r entry; do
    path=${entry#*"$(printf '\t')"}
    [ -e "$path/.git" ] && [ "$(g -C "$path" rev-parse HEAD)" = "$(g rev-parse "$1:$path")" ] || printf '%s\0' "$path"
  done
}
