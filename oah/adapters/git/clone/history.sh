# Shell functions that move a session's branch, and return its files to earlier states.

# Name the session's branch $1.
# A fork's clone is on its source's branch.
adopt() {
  case $(g branch --show-current) in oah/* | "$(g config --local oah.branch || echo :)") g branch -M "$1" || exit;; esac
  g config oah.branch "$1"
}

# Runs before the branch moves to commit $1. A setup's or check's file gives way to that commit's version, and the setup
# is then due again. Conversions are turned off for files that they alone make different, which git would not move.
prepare_move() {
  if [ -n "$(g ls-files -u)" ] || [ -e .git/MERGE_HEAD ] || [ -d .git/rebase-merge ] || [ -d .git/rebase-apply ]; then
    echo 'a merge or rebase is unfinished' >&2; exit 1
  fi
  unlock_index
  before=$(g rev-parse HEAD)
  if [ -s .git/oah-generated ]; then
    cut -f2- .git/oah-generated > .git/oah-paths
    g diff-tree -r -z --name-only HEAD "$1" | grep -zFxf .git/oah-paths | tr '\0' '\n' | while IFS= read -r path; do
      [ -f "$path" ] && grep -qF " $(g hash-object -- "$path") 0	$path" .git/oah-generated &&
        g --literal-pathspecs diff --cached --quiet -- "$path" || continue
      rm -f -- "$path"
      [ ! -e .git/oah-setup-done ] || mv -f .git/oah-setup-done .git/oah-setup-once
      g checkout-index -q -u -- "$path"
    done
  fi
  mkdir -p .git/info && touch .git/info/attributes
  trap 'rm -f .git/oah-paths; sed -i "/ oah-unconverted$/d" .git/info/attributes' EXIT
  g ls-files -mz | tr '\0' '\n' | while IFS= read -r path; do
    [ "$(g hash-object --no-filters -- "$path" 2>/dev/null)" != "$(g rev-parse ":0:$path")" ] ||
      printf '"/%s" -text -eol -filter oah-unconverted\n' "$path" >> .git/info/attributes
  done
  g update-index -q --refresh >/dev/null
}

merge_commit() {
  g merge -q --no-edit --no-gpg-sign --ff -m "$SERVER_MERGE" "$1" >&2 ||
    { g merge --abort 2>/dev/null; exit 1; }
}

pick_commits() {
  shift
  g diff --cached --quiet || { echo 'the index has staged changes' >&2; exit 1; }
  [ $# = 0 ] || g cherry-pick --no-gpg-sign --keep-redundant-commits "$@" >&2 ||
    { g cherry-pick --abort 2>/dev/null; exit 1; }
}

# Move the commits that are in none of the other arguments' histories onto $1. A temporary commit joins those histories.
# A rebase omits merge commits, so it gets a list of commits in which their own changes take their place.
# Git reports success even if the uncommitted files then conflict.
rebase_onto() {
  onto=$1
  # shellcheck disable=SC2046 # Each parent gives two arguments.
  upstream=$(g commit-tree --no-gpg-sign -m upstream $(printf -- '-p %s\n' "$@" | sort -u) "$onto^{tree}") || exit
  set --
  if [ -n "$(g rev-list -1 --merges "$upstream..HEAD")" ]; then
    commits=$(g rev-list --reverse --topo-order --parents --right-only --cherry-pick "$upstream...HEAD") || exit
    picks=$(echo "$commits" | while read -r commit _ merged; do
      [ -z "$merged" ] || commit=$(extract_own_changes "$commit" </dev/null) || exit
      [ -z "$commit" ] || echo "pick $commit"
    done) || exit
    printf 'noop\n%s\n' "$picks" > .git/oah-paths || exit
    export GIT_SEQUENCE_EDITOR='cp .git/oah-paths'
    set -- --interactive --empty=drop
  fi
  g -c rebase.missingCommitsCheck=ignore rebase -q "$@" --autostash --no-autosquash --no-gpg-sign \
    --onto "$onto" "$upstream" >&2 || { g rebase --abort 2>/dev/null; exit 1; }
  [ -z "$(g ls-files -u)" ] || { g reset -q --hard "$before" && g stash pop -q --index; exit 1; }
}

# Print a commit with git's automatic merge of two commits. Conflicts stay in it, so a resolution counts as a change.
commit_automatic_merge() {
  automatic=$(merge_automatically "$1" "$2")
  [ $? -le 1 ] && g commit-tree --no-gpg-sign -m merge -p "$1" -p "$2" "$automatic"
}

# Print an ordinary commit with the author, message and own changes of merge $1, or nothing if it has no own changes.
# These are its differences from the merge that git would have made automatically.
extract_own_changes() (
  merged=$(g rev-parse "$1^1") && tree=$(g rev-parse "$1^{tree}") || exit
  for parent in $(g rev-parse "$1^@" | tail -n +2); do
    merged=$(commit_automatic_merge "$merged" "$parent") || exit
  done
  [ "$(g rev-parse "$merged^{tree}")" = "$tree" ] ||
    { printf 'tree %s\nparent %s\n' "$tree" "$merged"; g cat-file commit "$1" | sed -n '/^author /,$p'; } |
    g hash-object -t commit -w --stdin
)

# Point ref $1 at commit $2, merged with the base commits that the head has. The head then differs only by its own changes.
mark_reviewed() {
  base=$(g merge-base HEAD "$UPSTREAM_REF") && merged=$(commit_automatic_merge "$2" "$base") && g update-ref "$1" "$merged"
}

# Check out commit $1 for a while. The note comes first, so that a later attempt also ends the visit.
begin_visit() {
  g symbolic-ref --short HEAD > .git/oah-visit.new && mv .git/oah-visit.new .git/oah-visit && g checkout -q --detach "$1"
}

# Return to the branch. If files of the visit are in the way, they are overwritten, and the setup is due again.
end_visit() {
  branch=$(cat .git/oah-visit) || exit
  g checkout -q --no-overwrite-ignore "$branch" -- 2>/dev/null ||
    { rm -f .git/oah-setup-done .git/index.lock; g checkout -qf "$branch" --; } || exit
  rm -f .git/oah-visit
}

# Copy the refs that say which of the server's commits the branch has taken in, from suffix $1 to suffix $2.
copy_sync_refs() {
  for ref in "$BASE_REF" "$SYNCED_REF" "$RETIRED_REF"; do
    if value=$(g rev-parse -q --verify "$ref$1"); then echo "update $ref$2 $value"; else echo "delete $ref$2"; fi
  done | g update-ref --stdin
}

# Record the files as a commit whose parents are the head and the index, as `git stash` does. List the ignored paths.
mark_script_start() {
  copy_sync_refs '' -before-script || exit
  files=$(stage_privately && g write-tree) || exit
  index=$(g write-tree 2>/dev/null) || index=$files
  index=$(g commit-tree --no-gpg-sign -m 'The index before a script' -p HEAD "$index") &&
    start=$(g commit-tree --no-gpg-sign -m 'The files before a script' -p HEAD -p "$index" "$files") &&
    g update-ref refs/oah/script-start "$start" && g ls-files -oiz --exclude-standard --directory
}

# Put branch $1 on commit $2, with the files of commit $3 and the index of commit $4, whatever is unfinished.
# Only the files that differ are written, so the setup's edits stay. Untracked files are deleted last, under the restored
# ignore rules. That takes two passes if a new file has added rules.
restore_state() {
  rm -rf .git/index.lock .git/HEAD.lock ".git/refs/heads/$1.lock" .git/rebase-merge .git/rebase-apply .git/sequencer
  g update-ref "refs/heads/$1" "$2" && g symbolic-ref HEAD "refs/heads/$1" && g reset -q || exit
  g read-tree --reset "$3" && now=$(stage_privately && g write-tree) || exit
  g diff-tree -r -z --name-only --diff-filter=a "$3" "$now" | g checkout-index -q -f -u -z --stdin || exit
  g submodule -q update --no-fetch --checkout --recursive >&2
  g clean -ffdq && g clean -ffdq && g read-tree --reset "$4" || exit
  [ "$(stage_privately && g write-tree)" = "$(g rev-parse "$3^{tree}")" ] || { echo 'some files still differ' >&2; exit 1; }
}

# Run a command while the write-protected directories are writable. Git cannot delete or replace a file in one.
despite_modes() (
  find . -path ./.git -prune -o -type d ! -perm -u+w -user "$(id -u)" -print0 -exec chmod u+w {} + > .git/oah-protected 2>/dev/null
  ("$@")
  result=$?
  # shellcheck disable=SC2016 # The inner shell expands it.
  xargs -0 sh -c 'for each; do [ -L "$each" ] || [ ! -d "$each" ] || chmod u-w "$each"; done' sh < .git/oah-protected
  rm -f .git/oah-protected
  return $result
)

# Return branch $1 to the state that `mark_script_start` has recorded. List the ignored paths.
rewind_script() {
  start=$(g rev-parse --verify refs/oah/script-start) && copy_sync_refs -before-script '' || exit
  despite_modes restore_state "$1" "$start^1" "$start" "$start^2" || exit
  g ls-files -oiz --exclude-standard --directory
}

# Return branch $1 to the server's last known commit. That is the base if nothing was pushed since the last merge.
discard_unpublished() {
  published=$(g rev-parse -q --verify "$SYNCED_REF") && [ "$published" != "$(g rev-parse -q --verify "$RETIRED_REF")" ] ||
    published=$(g rev-parse --verify "$BASE_REF") || exit
  despite_modes restore_state "$1" "$published" "$published" "$published"
}

# List the files of tree $1 that the directory lacks.
list_missing() {
  use_private_index
  g read-tree "$1" && g ls-files -dz
}
