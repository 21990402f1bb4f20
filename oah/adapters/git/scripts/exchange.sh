# Shell functions that move files between a lead and its children. The caller defines `g` to run git.

# Make tree $1, whose pack is on standard input, the working tree and a new commit. Ref $2 then marks that commit.
# Without a tree, the commit is empty.
receive_tree() {
  if [ -e .git ]; then store='unpack-objects -q'; else store='index-pack --stdin'; g init -q -b main || return; fi
  # shellcheck disable=SC2086 # It holds a command and its option.
  if [ -n "$1" ]; then tree=$1; g $store >/dev/null; else tree=$(g mktree); fi || return
  parent=$(g rev-parse -q --verify HEAD)
  commit=$(g -c user.name=OAH -c user.email=oah@localhost commit-tree --no-gpg-sign ${parent:+-p "$parent"} \
    -m "Start from the lead's files" "$tree") &&
    g read-tree -u --reset "$tree" && g update-ref HEAD "$commit" && g update-ref "$2" "$commit"
}

# Print the tree that results from tree $1 and the patch on standard input.
patch_tree() (
  GIT_INDEX_FILE=$GIT_INDEX_FILE.patched
  g read-tree "$1" && g apply --cached --whitespace=nowarn && g write-tree --missing-ok
)

# Merge the change from tree $1 to tree $2 into the index and the working tree. Conflict markers call that side $3.
# Print the status letter and the path of each file that the merge has touched.
merge_trees() {
  # Git would overwrite a file that it ignores.
  # shellcheck disable=SC2016 # The inner shell expands these.
  g diff-tree -r -z --name-only "$1" "$2" |
    xargs -0 sh -c 'for path; do if [ -f "$path" ]; then printf "%s\0" "$path"; fi; done' sh |
    g update-index --add -z --stdin || return
  ours=$(g write-tree --missing-ok) || return
  export "GITHEAD_$ours=yours" "GITHEAD_$2=$3"
  g -c merge.directoryRenames=false merge-recursive "$1" -- "$ours" "$2" >&2 || [ -n "$(g ls-files -u)" ] || return
  g diff-index --cached -z --name-status "$ours"
}
