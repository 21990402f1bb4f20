# Shell functions for a clone that has lost objects. `shell_prelude` defines `g` and the refs.

# Succeed if the clone has the arguments and every object that they refer to.
is_complete() { g rev-list --objects --quiet "$@" 2>/dev/null; }

# Make the directory a valid repository again, without the caches that describe the lost objects.
reset_object_store() {
  mkdir -p .git/objects/pack .git/refs &&
    rm -rf .git/objects/info/commit-graph .git/objects/info/commit-graphs .git/objects/pack/multi-pack-index*
}

# Store the tracked files and the index's directories again, because many lost objects had exactly that content.
recreate_objects() {
  g ls-files -z | tr '\0' '\n' | while IFS= read -r path; do
    [ ! -f "$path" ] || [ -L "$path" ] || printf '%s\n' "./$path"
  done | g hash-object -w --stdin-paths >/dev/null 2>&1
  g ls-files -sz | replace_index && { g write-tree --missing-ok >/dev/null 2>&1 || :; }
}

# Replace the index with the entries on standard input. The old one may name trees that are lost.
replace_index() {
  rm -f .git/oah-index .git/oah-index.lock
  (export GIT_INDEX_FILE="$PWD/.git/oah-index"; g read-tree --empty && g update-index -z --index-info) &&
    mv .git/oah-index .git/index
}

# Print the name and the value of each ref whose history is incomplete.
list_broken_refs() {
  { g symbolic-ref -q HEAD >/dev/null || echo HEAD; GIT_REF_PARANOIA=1 g for-each-ref --format='%(refname)'; } |
    while read -r ref; do
      g symbolic-ref -q "$ref" >/dev/null || is_complete "$ref" || echo "$ref $(g rev-parse -q --verify "$ref")"
    done
}

# Print the submodules whose history is incomplete, and remove that history. Their files stay.
remove_broken_submodules() {
  g ls-files -sz | grep -z ^160000 | cut -zf2- | tr '\0' '\n' | while IFS= read -r path; do
    [ -f "$path/.git" ] && ! g -C "$path" rev-list --objects --quiet --branches HEAD -- 2>/dev/null || continue
    module=$(realpath -m -- "$path/$(sed 's/^gitdir: //' "$path/.git")")
    case $module in "$(pwd -P)"/.git/modules/*) rm -rf -- "$module";; esac
    rm -f -- "$path/.git"
    printf '%s\n' "$path"
  done
}

# Remove the logs and the objects that still refer to lost ones. The list of stashes has been repaired.
forget_broken_history() {
  [ ! -d .git/logs ] || find .git/logs -type f ! -path .git/logs/refs/stash -delete
  rm -f .git/ORIG_HEAD .git/FETCH_HEAD
  g prune 2>/dev/null
  refresh_index
}

# Fail if an object of the session's history is missing.
verify_history() {
  export GIT_CONFIG_GLOBAL=/dev/null XDG_CONFIG_HOME=/nonexistent
  if ! is_complete --all; then
    GIT_REF_PARANOIA=1 g for-each-ref --format='%(refname)' refs/remotes "$UPSTREAM_REF" | while read -r ref; do
      is_complete "$ref" || g update-ref --no-deref -d "$ref"
    done
  fi
  # shellcheck disable=SC2046 # Each stash is an argument.
  g rev-list --objects --quiet --all --indexed-objects $(g stash list --format=%H) || exit
  [ ! -d .git/modules ] || find .git/modules -type d -name objects -prune | while read -r objects; do
    [ ! -e "${objects%objects}HEAD" ] ||
      g --git-dir="${objects%objects}" --work-tree=. rev-list --objects --quiet --branches HEAD -- || exit
  done
}
