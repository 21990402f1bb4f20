# Shell functions that build and merge trees without changing a working tree. The caller defines `g` to run git.
# Their scratch files have names that start with the value of GIT_INDEX_FILE.

commit_tree() {
  g -c user.name=OAH -c user.email=oah@localhost commit-tree --no-gpg-sign "$@"
}

# Run git with a private index that has every file, also in a sparse checkout.
g_whole() {
  g -c core.sparseCheckout=false -c index.sparse=false -c core.ignoreStat=false -c submodule.recurse=false "$@"
}

# Start a new private index with the content of tree $1.
load_tree() {
  export GIT_INDEX_FILE="$GIT_INDEX_FILE.tree"
  rm -f "$GIT_INDEX_FILE" && g_whole read-tree "$1"
}

# Print tree $1 with the entries from standard input, which are in the format of `git update-index --index-info`.
edit_tree() (
  load_tree "$1" && g_whole update-index -z --index-info && g_whole write-tree --missing-ok
)

# Print tree $1 with the working tree's version of the files from standard input.
add_files() (
  load_tree "$1" && g_whole update-index --add --replace -z --stdin && g_whole write-tree --missing-ok
)

# Print the entries of the repository's own index that need no file: submodules, and those outside a sparse checkout.
list_fileless() (
  listing=$GIT_INDEX_FILE.listing
  unset GIT_INDEX_FILE
  g ls-files -stz > "$listing" && sed -zn 's/^S //p;s/^H \(160000 \)/\1/p' "$listing"
)

# Print the tree that results from tree $1 and the patch on standard input.
# A patch has the content of an LFS file, which becomes a pointer again.
patch_tree() (
  load_tree "$1" && g_whole apply --cached --whitespace=nowarn || exit
  g_whole diff-index --cached -z --name-only --diff-filter=AM "$1" -- | list_filtered 'lfs$' | tr '\0' '\n' |
    while IFS= read -r path; do
      mode=$(g_whole --literal-pathspecs ls-files -s -- "$path" | cut -c-6)
      case $mode in 100*) ;; *) continue ;; esac
      g_whole cat-file blob ":0:$path" > "$GIT_INDEX_FILE.content" &&
        blob=$(g_whole hash-object -w --path="$path" --stdin < "$GIT_INDEX_FILE.content") &&
        g_whole update-index --cacheinfo "$mode" "$blob" "$path" || exit 128
    done || exit
  g_whole write-tree --missing-ok
)

# Print tree $1, which has the working tree's files, without the patch on standard input. $2 is the empty tree.
# A patch leads from an LFS file's pointer to its content, so git can reverse it only against the content.
unpatch_tree() (
  load_tree "$1" && expand_lfs "$2" </dev/null && g_whole apply --cached --reverse --whitespace=nowarn &&
    g_whole write-tree --missing-ok
)

# Print those paths from standard input whose filter starts with the pattern $1.
list_filtered() {
  g_whole check-attr -z --stdin filter | sed -zn "h;n;n;/^\\(unspecified\\|unset\\|set\\)\$/d;/^$1/{g;p}"
}

# Print the files of each given tree that the working tree has under another name, as "R", the old and the new name.
list_renames() (
  index=$(unset GIT_INDEX_FILE; g rev-parse --git-path index) || exit
  export GIT_INDEX_FILE="$GIT_INDEX_FILE.renames"
  rm -f "$GIT_INDEX_FILE"
  [ ! -f "$index" ] || cp -p "$index" "$GIT_INDEX_FILE" || exit
  g add --all --sparse --intent-to-add --ignore-errors --no-warn-embedded-repo 2>/dev/null || [ $? = 1 ] || exit 128
  for tree; do
    g diff --no-ext-diff --find-renames -l0 --diff-filter=R --name-status -z "$tree" -- || exit
  done
)

# Change to an empty working tree of a new repository that has the same objects, settings and merge drivers.
# The attributes $1 apply to every file there. No filter runs, so a file has the same bytes as its object.
enter_scratch() {
  scratch=$GIT_INDEX_FILE.scratch
  export OAH_TOP="$PWD"
  paths=$(g rev-parse --show-object-format --path-format=absolute --git-common-dir --git-path objects) || return
  { read -r format; IFS= read -r common; IFS= read -r objects; } <<END
$paths
END
  export GIT_DIR="$scratch/git" GIT_WORK_TREE="$scratch/files" GIT_INDEX_FILE="$scratch/index"
  export GIT_OBJECT_DIRECTORY="$objects"
  rm -rf "$scratch" && mkdir -p "$GIT_WORK_TREE" "$GIT_DIR/info" "$GIT_DIR/refs" && cd "$GIT_WORK_TREE" || return
  echo 'ref: refs/heads/main' > "$GIT_DIR/HEAD"
  # Two versions of an LFS pointer cannot be merged by lines.
  printf '[core]\nrepositoryFormatVersion=1\n[extensions]\nobjectFormat=%s\n[merge "lfs"]\ndriver=false\n' "$format" \
    > "$GIT_DIR/config"
  g config --file "$GIT_DIR/config" include.path "$common/config" || return
  printf '[core]\nbare=false\nsymlinks=true\nfileMode=true\nignoreCase=false\n' >> "$GIT_DIR/config"
  [ ! -f "$common/shallow" ] || cp "$common/shallow" "$GIT_DIR" || return
  { cat "$common/info/attributes" 2>/dev/null; printf '\n* -filter -ident !working-tree-encoding %s\n' "$1"; } \
    > "$GIT_DIR/info/attributes"
}

# Let the scratch repository's merge drivers run at the top of the checkout, where git would also put their three files.
# A driver can then be a script in the repository. Its errors go to the file "errors" beside the scratch working tree.
move_drivers() {
  g config --name-only --get-regexp '^merge\..*\.driver$' > ../drivers || [ $? = 1 ] || return
  while IFS= read -r key; do
    [ "$key" != merge.lfs.driver ] || continue
    driver=$(g config --get "$key") || return
    case $driver in true | false) continue ;; esac
    g config --file "$GIT_DIR/moved" "$key" 'files=$PWD; cp %O %A %B "$OAH_TOP" && cd "$OAH_TOP" || exit 255
(unset GIT_DIR GIT_WORK_TREE GIT_INDEX_FILE
'"$driver"'
) 2>> "$files/../errors"
status=$?; cp %A "$files" || status=255; rm -f %O %A %B; exit $status' || return
  done < ../drivers
  printf '[include]\npath=moved\n' >> "$GIT_DIR/config"
}

# Merge tree $2 into tree $1, from the bases after $5. Print the resulting tree on a line, the index entries of the
# conflicts, and the merge drivers' errors. Markers call the sides $3 and $4. With "renormalize" in $5, the sides' line
# endings may differ. With "plain" in $5, the repository's merge drivers are not used. With "ours" or "theirs", that side
# wins conflicting lines.
merge_trees() (
  ours=$1 theirs=$2 option=--no-renormalize attributes='-text !eol'
  export "GITHEAD_$1=$3" "GITHEAD_$2=$4"
  case $5 in *renormalize*) option=--renormalize attributes= ;; esac
  case $5 in *plain*) attributes="$attributes !merge" ;; esac
  case $5 in *theirs*) winner=--theirs ;; *ours*) winner=--ours ;; *) winner= ;; esac
  shift 5
  enter_scratch "$attributes" && move_drivers && g_whole read-tree "$ours" || exit
  # Newer versions of git read the attributes only from files. A partial clone can lack some that do not matter.
  g_whole ls-files -z -- ':(glob)**/.gitattributes' |
    g_whole -c protocol.allow=never checkout-index -u -z --stdin 2>/dev/null
  g_whole -c merge.directoryRenames=false merge-recursive "$option" ${winner:+"$winner"} "$@" -- "$ours" "$theirs" >&2
  status=$?
  g_whole ls-files -uz > ../conflicts || exit
  if [ $status != 0 ]; then
    [ $status = 1 ] && [ -s ../conflicts ] || exit 128
    # Git has written each conflicting file, unless it keeps our version.
    sed -zn 's/^[0-7]* \([0-9a-f]*\) [123]\t/0 \1\t/p' ../conflicts | g_whole update-index -z --index-info &&
      sed -zn 's/^\([0-7]* [0-9a-f]*\) 2\t/\1\t/p' ../conflicts | g_whole update-index -z --index-info &&
      find . ! -type d -printf '%P\0' | g_whole update-index --add --replace -z --stdin || exit
  fi
  g_whole write-tree --missing-ok && cat ../conflicts && { [ ! -s ../conflicts ] || [ ! -f ../errors ] || cat ../errors; }
)

# Write the files from standard input into the empty directory $2, as git would check them out from tree $1.
# If $3 is set, the attributes come from that tree instead of the working tree.
render_files() (
  load_tree "$1" && rm -rf "$2" && mkdir "$2" || exit
  if [ -n "$3" ]; then
    GIT_DIR=$(g rev-parse --absolute-git-dir) && export GIT_DIR GIT_WORK_TREE="$2.top" || exit
    mkdir -p "$GIT_WORK_TREE" && cd "$GIT_WORK_TREE" || exit
  fi
  # Git exits with 0 if an optional filter or an encoding fails, and writes the unconverted content.
  g_whole checkout-index --prefix="$2/" -z --stdin 2> "$2.errors" && ! grep -q '^error: ' "$2.errors" && exit
  cat "$2.errors" >&2
  exit 128
)

# Run a command that can also read the objects in the directory $1.
with_objects() {
  if [ -d "$1" ]; then
    case $1 in *[:\"]*) objects=\"$(printf %s "$1" | sed 's/["\\]/\\&/g')\" ;; *) objects=$1 ;; esac
    export GIT_ALTERNATE_OBJECT_DIRECTORIES="${GIT_ALTERNATE_OBJECT_DIRECTORIES:+$GIT_ALTERNATE_OBJECT_DIRECTORIES:}$objects"
  fi
  shift
  "$@"
}

# Print a pack with the objects of tree $1 that tree $2 lacks.
pack_difference() {
  printf '%s\n' "$1" "^$2" | g -c pack.compression=0 pack-objects -q --revs --missing=allow-any --window=0 --stdout
}

# Copy the objects of tree $2 that tree $3 lacks into the private directory $1, where `git gc` does not remove them.
keep_objects() (
  umask 077
  list=$GIT_INDEX_FILE.objects
  g rev-list --objects --missing=allow-any "$2" "^$3" > "$list" && mkdir -p "$1" || exit
  while read -r name _; do
    rest=${name#??}
    [ -e "$1/${name%"$rest"}/$rest" ] || echo "$name"
  done < "$list" | g -c pack.compression=0 pack-objects -q --window=0 --stdout > "$list.pack" &&
    GIT_OBJECT_DIRECTORY=$1 GIT_ALTERNATE_OBJECT_DIRECTORIES='' g unpack-objects -q < "$list.pack"
)

# Print the files in the repository's own index.
list_tracked() (
  unset GIT_INDEX_FILE
  g ls-files -z
)

# Print the tree of a worktree's current files. Its own index knows which files were added despite an ignore rule, and
# which are not checked out.
stage_worktree() (
  index=$(unset GIT_INDEX_FILE; g rev-parse --git-path index) || exit
  export GIT_INDEX_FILE="$GIT_INDEX_FILE.worktree"
  [ ! -f "$index" ] || cp -p "$index" "$GIT_INDEX_FILE" || exit
  stage && g write-tree --missing-ok
)
