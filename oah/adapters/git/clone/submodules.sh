# Keep a clone's submodules at the commits that its head records. No function contacts a server.

update_submodule() {
  g --literal-pathspecs submodule -q update --no-fetch --checkout --recursive -- "$1" </dev/null >&2
}

# Follow the submodules that have changed since commit $1, except those that the agent has changed too.
# One that stays at its old commit would revert the merged update in the next commit. A removed one would block that commit.
follow_submodules() {
  g -c core.quotePath=false diff-tree -r --ignore-submodules=none "$1" HEAD |
    sed -n 's/^:160000 \([0-9]*\) \([0-9a-f]*\) [^\t]*\t/\1 \2 /p' |
    while read -r mode old path; do
      [ "$(g -C "$path" rev-parse HEAD)" = "$old" ] || continue
      if [ "$mode" = 160000 ]; then
        update_submodule "$path" || :
      elif [ -f "$path/.git" ] && work=$(g -C "$path" status --porcelain --ignored --ignore-submodules=none &&
        g -C "$path" submodule -q foreach --recursive 'git status --porcelain --ignored' </dev/null) &&
        [ -z "$work$(g --literal-pathspecs ls-files -- "$path")" ]; then
        rm -rf -- "$path" # Its history stays in .git/modules.
      fi
    done
  fill_submodules >/dev/null
}

# Check out the empty submodules whose commits the clone has. Print the others, unless they have `update = none`.
fill_submodules() {
  [ -f .gitmodules ] || return 0
  g config -f .gitmodules --name-only --get-regexp '^submodule\..*\.path$' | while IFS= read -r key; do
    section=${key%.path}
    path=$(g config -f .gitmodules "$key")
    [ -d "$path" ] && [ -z "$(ls -A -- "$path")" ] && [ "$(g config -f .gitmodules "$section.update")" != none ] &&
      commit=$(g rev-parse -q --verify ":0:$path") || continue
    g --git-dir=".git/modules/${section#submodule.}" --work-tree=. cat-file -e "$commit" 2>/dev/null &&
      update_submodule "$path" || printf '%s\n' "$path"
  done
}

# Print the paths among the arguments that are neither checked out nor a submodule of the head.
list_new_submodules() {
  for path; do
    [ -e "$path/.git" ] || g --literal-pathspecs ls-tree HEAD -- "$path" | grep -q ^160000 || printf '%s\0' "$path"
  done
}

# Unpack repositories from standard input, and set their URLs. Each has three arguments: its parent, name and URL.
store_submodules() {
  tar -x --no-same-owner --skip-old-files -C .git || return
  while [ $# -gt 0 ]; do
    g config -f "$1/config" "submodule.$2.url" "$3" && g config -f "$1/modules/$2/config" remote.origin.url "$3" || return
    shift 3
  done
}
