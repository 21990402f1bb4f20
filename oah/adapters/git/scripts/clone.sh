# Shell functions that inspect, configure and commit a session's clone. `shell_prelude` defines `g` and the refs.

# Stage all files into a private index, and set `staged` to the status of `stage`.
# The agent's own index stays as it is.
stage_privately() {
  export GIT_INDEX_FILE="$PWD/.git/oah-index"
  rm -f .git/oah-index .git/oah-index.lock
  trap 'rm -f .git/oah-index' EXIT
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

# Print the files' tree, which is $1 if that is not empty. Fail if a commit of it would leave out any work.
complete_tree() {
  if [ -n "$(g ls-files -u)" ] || [ -d .git/rebase-merge ] || [ -d .git/rebase-apply ]; then
    echo 'a merge or rebase is unfinished' >&2; exit 1
  fi
  tree=$1
  if [ -z "$tree" ]; then
    stage_privately
    [ $staged = 0 ] && tree=$(g write-tree) || exit 1
  fi
  echo "$tree"
  g ls-tree -rdz "$tree" | grep -z ^160000 | cut -zf2- | tr '\0' '\n' | while IFS= read -r path; do
    [ -e "$path/.git" ] || continue
    base=$(g rev-parse -q --verify "$BASE_REF:$path")
    unset GIT_INDEX_FILE
    if recorded=$(g rev-parse -q --verify ":0:$path") &&
      ! (g -C "$path" rev-parse HEAD; g -C "$path" reflog show --format=%H HEAD --) | grep -qFx "$recorded"; then
      echo "submodule $path is behind the branch; run git submodule update, or git add to keep it there" >&2; exit 1
    fi
    if [ -n "$(g -C "$path" status --porcelain; g -C "$path" rev-list -1 HEAD --not --remotes $base)" ] ||
      ! g config -f .gitmodules --get-regexp 'path$' | grep -qF ".path $path"; then
      echo "$path is a nested repository, or a submodule with changes that are not on its server" >&2; exit 1
    fi
  done
}

# The real index is replaced in one step, and only with the tree $1, which is the one that was checked.
prepare_commit() {
  unset GIT_INDEX_FILE
  g diff-index --cached --quiet --ignore-submodules=none --ita-invisible-in-index "$1" -- && return
  g read-tree --reset "$1" || exit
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

has_nothing_to_commit() {
  [ ! -e .git/MERGE_HEAD ] && g diff --cached --quiet
}

# Name the session's branch $1.
# A fork's clone is on its source's branch.
adopt() {
  case $(g branch --show-current) in oah/* | "$(g config --local oah.branch || echo :)") g branch -M "$1" || exit;; esac
  g config oah.branch "$1"
}

# Set the author $1, whose name is $2 and whose address is $3. An empty $1 removes it.
set_author() {
  [ "$(g config --local oah.author)" != "$1" ] || exit 0
  if [ -n "$1" ]; then
    g config user.name "$2" && g config user.email "$3" && g config oah.author "$1"
  else
    for name in user.name user.email oah.author; do g config --unset "$name" || :; done
  fi
}

# Print "yes" if $1 is a directory. Create it if the base commit has it, or if $2 is not empty.
ensure_directory() {
  [ "$(realpath -m -- "./$1")" = "$(pwd -P)/$1" ] || exit 0
  if [ -n "$2" ] || [ -n "$(g --literal-pathspecs ls-tree -d "$BASE_REF" -- "$1")" ]; then mkdir -p -- "$1" || :; fi
  [ ! -d "./$1" ] || echo yes
}

# Print the checksums of the files that match the arguments.
digest_files() {
  { g ls-files -oz --exclude-per-directory=.gitignore -- "$@"; g ls-files -z --recurse-submodules -- "$@"; } | sort -uz |
    xargs -0r sh -c 'for path; do [ ! -f "$path" ] || sha256sum "./$path"; done' sh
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

list_changed_since() {
  g diff-tree -r -z --name-only --end-of-options "$1^{commit}" HEAD -- 2>/dev/null || g ls-files -z
}

# Touch the files at or below the paths on standard input. Some of them may have been deleted.
touch_files() {
  xargs -0r printf './%s\0' | xargs -0r sh -c 'find "$@" -name .git -prune -o -type f -exec touch -c {} + || :' sh
  refresh_index
}

# Poetry prefers variables, a project's poetry.toml and `poetry config` to this file.
keep_poetry_in_project() {
  [ -n "$1" ] || [ -n "$(g ls-files -- ':(glob)**/poetry.lock')" ] || return 0
  ! g grep -qw path -- ':(glob)**/poetry.toml' || return 0
  file=$HOME/.config/pypoetry/config.toml
  [ -e "$file" ] || { mkdir -p "${file%/*}" && printf '[virtualenvs]\nin-project = true\n' > "$file"; }
}

list_unmatched() {
  for pattern; do
    [ -n "$(g ls-files --recurse-submodules -- ":(glob)$pattern")" ] || printf '%s\0' "$pattern"
  done
}

# Replace the values of setting $1 with the other arguments.
configure() {
  name=$1; shift
  g config --unset-all -- "$name" || :
  for value; do g config --add -- "$name" "$value" || exit; done
}

# Undo an unpushed head that has the trailer $1, unless its subject is $2. Print "yes" if it was undone.
undo_unpushed() {
  [ -n "$(g rev-list -1 HEAD --not --remotes=origin --ignore-missing "$BASE_REF" "$SYNCED_REF")" ] &&
    ! g rev-parse -q --verify HEAD^2 >/dev/null && [ ! -e .git/MERGE_HEAD ] || exit 0
  g cat-file commit HEAD | grep -qFx -- "$1" || exit 0
  [ "$(g log -1 --no-show-signature --format=%s)" = "$2" ] || { g reset -q --soft HEAD^ && echo yes; }
}

# Return to tree $1 and head $2, and print a commit with the discarded state.
# Only the files that differ between the two trees are written, so those of the setup and the check stay.
restore() {
  stage_privately
  now=$(g write-tree) || exit
  [ "$now" != "$1" ] || [ "$(g rev-parse HEAD)" != "$2" ] || exit 0
  kept=$(g commit-tree --no-gpg-sign -m 'Changes that OAH set aside' -p HEAD "$now") &&
    g update-ref "refs/oah/set-aside/$kept" "$kept" || exit
  g update-index -q --refresh >/dev/null
  g read-tree -m -u "$now" "$1" || exit
  unset GIT_INDEX_FILE
  g reset -q --soft "$2" && g read-tree --reset "$1" && echo "$kept"
}

# Print the path of hook $1 if it is executable.
# `g` would find no hooks.
find_hook() {
  hook=$(git -c 'safe.directory=*' rev-parse --git-path "hooks/$1") || exit
  [ ! -f "$hook" ] || [ ! -x "$hook" ] || echo "$hook"
}

# List the paths that differ from the index and that no .gitignore covers.
list_omitted() {
  g ls-files -oz --directory --no-empty-directory --exclude-per-directory=.gitignore
  g ls-files -mz | tr '\0' '\n' | while IFS= read -r path; do
    [ "$(g hash-object --no-filters -- "$path" 2>/dev/null)" = "$(g rev-parse ":0:$path")" ] || printf '%s\0' "$path"
  done
}

# List the files of tree $1 that the directory lacks.
list_missing() {
  export GIT_INDEX_FILE="$PWD/.git/oah-index"
  rm -f .git/oah-index .git/oah-index.lock
  trap 'rm -f .git/oah-index' EXIT
  g read-tree "$1" && g ls-files -dz
}

# Run git's conversions with the filter $1 for the file $2 and its blob $3. Print a line with the fields of a
# `FilterTrial`, where a dash stands for a failure. The line is empty if the clone lacks that filter.
# The file .git/oah-attributes names the filter for a path whose rule a later commit has removed.
try_filter() {
  name=$1 path=$2 blob=$3
  has() { [ -n "$(g config "filter.$name.$1")" ]; }
  with() { g -c core.attributesFile=.git/oah-attributes -c "filter.$name.required=true" "$@" 2>/dev/null; }
  without() { g -c "filter.$name.clean=" -c "filter.$name.process=" -c "filter.$name.required=false" "$@" 2>/dev/null; }
  trap 'rm -f .git/oah-attributes .git/oah-content' EXIT
  printf '* filter=%s\n' "$name" > .git/oah-attributes
  applied=$(with check-attr -z filter -- "$path" | sed -zn 3p | tr -d '\0')
  [ "$applied" = "$name" ] && { has clean || has process; } || { echo; return; }
  can_decode=- decoded=-
  if has smudge || has process; then
    can_decode=yes
    with cat-file --filters --path="$path" "$blob" > .git/oah-content &&
      decoded=$(without hash-object --path="$path" .git/oah-content)
  fi
  g cat-file blob "$blob" > .git/oah-content || exit
  encoded=$(with hash-object --path="$path" .git/oah-content) || encoded=-
  file=$(without hash-object -- "$path") || file=-
  encoded_file=$(with hash-object -- "$path") || encoded_file=-
  echo "$can_decode $decoded $encoded $file $encoded_file"
}
