# Shell functions that prepare a clone for its setup.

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

list_unmatched() {
  for pattern; do
    [ -n "$(g ls-files --recurse-submodules -- ":(glob)$pattern")" ] || printf '%s\0' "$pattern"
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

# Replace the values of setting $1 with the other arguments.
configure() {
  name=$1; shift
  g config --unset-all -- "$name" || :
  for value; do g config --add -- "$name" "$value" || exit; done
}
