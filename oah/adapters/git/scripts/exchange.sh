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

# Print the pattern of the filters that convert a file when it is checked out, such as an encryption.
name_converting_filters() {
  g config --get-regexp '^filter\..*\.(smudge|process)$' |
    sed -n '/ cat$/d;/^filter\.lfs\./d;s/^filter\.\([^ ]*\)\.[a-z]* ..*/\1/p' | sed 's/[^[:alnum:]_-]/./g' |
    paste -sd '|' | sed 's/|/\\|/g;s/^..*/\\(&\\)$/'
}

# Print those paths from standard input that such a filter converts.
list_converting() {
  pattern=$(name_converting_filters)
  [ -z "$pattern" ] || list_filtered "$pattern"
}

# Print the first files for which the repository has a filter other than LFS. A child gets them as git stores them.
list_stored_differently() {
  g config --name-only --get-regexp '^filter\.' | grep -qv '^filter\.lfs\.' || return 0
  g ls-files -z -- . ':(exclude,attr:filter=lfs)' | list_filtered | sed -zn 1,20p
}

# Print on a line each whether this is a partial clone and whether its sparse patterns are cones, and then the patterns.
describe_shape() {
  if g config --get-regexp '^(remote\..*\.promisor|extensions\.partialclone)$' >/dev/null; then echo true; else echo; fi
  [ "$(g config --bool core.sparseCheckout)" = true ] || return 0
  patterns=$(g rev-parse --git-path info/sparse-checkout) && [ -f "$patterns" ] || return 0
  g config --bool --default false core.sparseCheckoutCone && cat "$patterns"
}

# Create a repository with the hash function $1, unless there is one. With $2, git accepts that objects are missing.
create_repository() {
  [ -e .git ] || g init -q -b main --object-format="$1" || return
  [ -z "$2" ] || [ -n "$(g remote)" ] || g config remote.lead.promisor true
}

# Store the pack on standard input. With $1, git accepts that it refers to missing objects.
store_pack() {
  g index-pack --stdin ${1:+--promisor} >/dev/null
}

# Use the sparse patterns on standard input, which are cones if $1 is "true".
set_sparse() {
  # `git sparse-checkout` writes its settings to a second file, which takes precedence.
  if [ "$(g config --bool extensions.worktreeConfig)" = true ]; then scope=--worktree; else scope=--local; fi
  mkdir -p .git/info && cat > .git/info/sparse-checkout &&
    g config "$scope" core.sparseCheckout true && g config "$scope" core.sparseCheckoutCone "$1"
}

# Print the files that a sparse checkout leaves out.
list_skipped() {
  [ ! -f .git/info/sparse-checkout ] || g ls-files -tz | sed -zn 's/^S //p'
}

# Let the sparse patterns decide which of the missing files from standard input are checked out. Those in which tree $1
# differs from the head are always written, because the lead has them.
settle_sparse() {
  cat > .git/oah-missing
  g ls-files -z | select_paths .git/oah-missing | g update-index -z --skip-worktree --stdin &&
    g sparse-checkout reapply >&2 || return
  g diff-tree -r -z --name-only --diff-filter=AMT HEAD "$1" | select_paths .git/oah-missing > .git/oah-written
  (GIT_INDEX_FILE=.git/oah-index; load_tree "$1" && g_whole checkout-index -f -z --stdin < .git/oah-written) &&
    g ls-files -z | select_paths .git/oah-written | g update-index -z --no-skip-worktree --stdin &&
    rm -f .git/oah-missing .git/oah-written .git/oah-index.tree
}

# Print those paths from standard input that the file $1 has too.
select_paths() {
  cat - "$1" | sort -z | uniq -zd
}

# Read the history from the git directory $1 if that has the commit $2.
borrow_history() {
  rm -f .git/objects/info/alternates
  g -c protocol.allow=never --git-dir="$1" cat-file -e "$2" 2>/dev/null || return 0
  mkdir -p .git/objects/info && printf '%s\n' "$1/objects" > .git/objects/info/alternates || return
  [ ! -f "$1/shallow" ] || cat "$1/shallow" >> .git/shallow
}

# Repeat here what has happened to the branches and tags of the git directory $1 since the last call.
# The current branch stays, as does any other that only the child has changed.
copy_refs() {
  [ -f .git/objects/info/alternates ] || return 0
  g --git-dir="$1" for-each-ref --format='%(objectname) %(refname)' refs/heads refs/remotes refs/tags > .git/oah-refs.new ||
    return
  if [ ! -e .git/packed-refs ]; then
    cp .git/oah-refs.new .git/packed-refs
  else
    [ -e .git/oah-refs ] || : > .git/oah-refs
    current=$(g symbolic-ref -q HEAD)
    sed 's/^[^ ]* //' .git/oah-refs.new > .git/oah-refs.names
    sed 's/^[^ ]* //' .git/oah-refs | grep -vxFf .git/oah-refs.names | grep -vxF "$current" | sed 's/^/delete /' |
      g update-ref --no-deref --stdin
    grep -vxFf .git/oah-refs .git/oah-refs.new | while read -r commit ref; do
      [ "$ref" = "$current" ] || g update-ref --no-deref "$ref" "$commit"
    done
    rm .git/oah-refs.names
  fi
  mv .git/oah-refs.new .git/oah-refs
}

# Record the head, the length of its log, and the existing branches and stashes, for `describe_moves`.
mark_moves() {
  g rev-parse HEAD > .git/oah-moves && g reflog show HEAD -- 2>/dev/null | wc -l >> .git/oah-moves &&
    g for-each-ref --format='%(objectname)' refs/heads >> .git/oah-moves && g stash list --format=%H >> .git/oah-moves
}

# Print what the child has done in git since then. Each line starts with a word that child_history.py explains.
describe_moves() {
  [ -f .git/oah-moves ] || return 0
  { read -r start; read -r logged; } < .git/oah-moves
  g cat-file -e "$start" 2>/dev/null || return 0
  printf 'start %s\nfork %s\n' "$start" "$(g merge-base HEAD "$start" 2>/dev/null)"
  log=$(g reflog show --format='%H %gs' HEAD -- 2>/dev/null | head -n "-$logged")
  ! printf '%s\n' "$log" | grep -qE '^[0-9a-f]* (reset|checkout|rebase)' || echo reset
  (unset GIT_INDEX_FILE; g diff-index --cached -z --name-only --diff-filter=D "$start" --) | keep_existing |
    sed -z 's/\n/?/g;s/^/untracked /' | tr '\0' '\n'
  g stash list --format='%H %gd (%gs)' | grep -vFf "$(known_commits)" | while read -r stash description; do
    printf 'stash %s\nshelved %s\n' "$description" "$stash"
    ! g rev-parse -q --verify "$stash^3" >/dev/null || echo "shelved $stash^3"
  done
  for commit in $(printf '%s\n' "$log" | cut -d ' ' -f 1 | sort -u | head -n 50); do
    g merge-base --is-ancestor "$commit" HEAD 2>/dev/null || echo "shelved $commit"
  done
  g for-each-ref --format='%(objectname) %(refname:short)' refs/heads | grep -vFf "$(known_commits)" |
    while read -r commit branch; do
      g merge-base --is-ancestor "$commit" HEAD 2>/dev/null || echo "branch $branch"
    done
}

# Print the name of a file with the commits that are not the child's work since `mark_moves`.
known_commits() {
  { sed 2d .git/oah-moves; cut -d ' ' -f 1 .git/oah-refs 2>/dev/null; } > "$GIT_INDEX_FILE.known"
  echo "$GIT_INDEX_FILE.known"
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
  merged=$GIT_INDEX_FILE.replayed
  merge_trees "$3" "$2" oah-side oah-side 'plain theirs' "$1" > "$merged" 2>/dev/null || exit
  result=$(head -n 1 "$merged")
  tail -n +2 "$merged" | cut -zf2- | uniq -z > "$merged.conflicts"
  [ -s "$merged.conflicts" ] || { echo "$result"; exit; }
  # Where a file meets a directory, git has stored the file under a name with its side's label.
  load_tree "$result" && { g_whole ls-files -z | grep -z '~oah-side\(_[0-9]*\)\?$' >> "$merged.conflicts" || :; } &&
    g_whole --literal-pathspecs reset -q "$2" --pathspec-from-file="$merged.conflicts" --pathspec-file-nul &&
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
    g pack-objects -q --stdout < "$GIT_INDEX_FILE.objects" | (unset GIT_OBJECT_DIRECTORY; store_pack)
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
