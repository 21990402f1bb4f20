# Apply the output of export_git.sh to a newly registered worktree. Runs in the worktree, as the agents' user.
# Arguments: the exported directory and the session's branch. Prints a line for each ref that could not be restored as
# it was.
set -eu
state=$1 own=$2
admin=$(git rev-parse --absolute-git-dir)
common=$(git rev-parse --path-format=absolute --git-common-dir)
read -r base < "$state/base"
read -r exported_by < "$state/own"

has_base() { git rev-list --quiet --objects "$base" --not --branches --remotes 2> /dev/null; }
has_base || [ ! -f "$state/history" ] || git unpack-objects -q < "$state/history"
has_base || { echo "the session's base commit $base is missing; fetch it on this worker" >&2; exit 1; }
for pack in "$state"/packs/*; do
    [ ! -f "$pack" ] || git unpack-objects -q < "$pack"
done
if [ -n "$(ls "$state/lfs")" ]; then
    mkdir -p "$common/lfs/objects"
    cp -Ru "$state/lfs/." "$common/lfs/objects"
fi
cp -Rp "$state/admin/." "$admin"
# The exporting host's repository may store refs in the other format.
if [ -d "$common/reftable" ] && [ ! -d "$state/admin/reftable" ]; then
    head=$(sed 's/^ref: //' "$state/admin/HEAD")
    echo 'ref: refs/heads/.invalid' > "$admin/HEAD"
elif [ ! -d "$common/reftable" ] && [ -d "$state/admin/reftable" ]; then
    read -r head < "$state/head"
    rm -rf "$admin/reftable" "$admin/refs"
    echo "$base" > "$admin/HEAD"
fi
case ${head-} in refs/*) git symbolic-ref HEAD "$head" ;; ?*) git update-ref --no-deref HEAD "$head" ;; esac

# Nested worktrees from the session's earlier stay on this host are out of date.
for link in "$common"/worktrees/*/gitdir; do
    read -r target 2> /dev/null < "$link" || continue
    case $target in "$PWD"/*/.git) rm -rf "${link%/*}" ;; esac
done

current=$(git symbolic-ref -q HEAD || :)
in_use=$(git worktree list --porcelain | sed -n "\\|^worktree .*/${own#oah/}\$|,/^\$/d; s/^branch //p")

# Succeed if moving a ref from $1 to $2 drops no commit, except those that the session itself has rewritten.
can_move() {
    [ -z "$1" ] || git merge-base --is-ancestor "$1" "$2" ||
        grep -qs -e "^$1 commit" -e " $1 .*	commit" "$state/reflog" "$admin/logs/HEAD"
}

# Point one of the session's own branches at $2, and keep any other commits that it had.
set_own_branch() {
    before=$(git rev-parse -q --verify "$1" || :)
    if ! can_move "$before" "$2"; then
        git update-ref "refs/oah/kept/$before" "$before"
        echo "$1 had other commits here, which are now in refs/oah/kept/$before"
    fi
    git update-ref "$1" "$2"
}

if [ "$exported_by" != "$own" ]; then  # a fork continues on its own branch
    grep -F " $current" "$state/refs" | while read -r commit ref; do
        [ "$ref" != "$current" ] || { set_own_branch "refs/heads/$own" "$commit"; git symbolic-ref HEAD "refs/heads/$own"; }
    done
    cut -d' ' -f1 "$state/stashes" > "$state/stashes-seen"
    for file in "$admin"/rebase-*/head-name; do
        [ ! -f "$file" ] || { set_own_branch "refs/heads/$own" "$(cat "${file%/*}/orig-head")"; echo "refs/heads/$own" > "$file"; }
    done
fi
while read -r commit ref; do
    here=$(git rev-parse -q --verify "$ref" || :)
    if [ -z "$here" ]; then
        git update-ref "$ref" "$commit"
    elif [ "$here" = "$commit" ] || [ "$exported_by" != "$own" ]; then
        continue
    elif [ "$ref" = "refs/heads/$own" ]; then
        set_own_branch "$ref" "$commit"
    elif can_move "$here" "$commit" && ! echo "$in_use" | grep -qxF "$ref"; then
        git update-ref "$ref" "$commit" "$here"
    elif [ "$ref" = "$current" ] || ! git merge-base --is-ancestor "$commit" "$here"; then
        renamed=refs/heads/$own-${ref#refs/*/}
        set_own_branch "$renamed" "$commit"
        [ "$ref" != "$current" ] || git symbolic-ref HEAD "$renamed"
        echo "$ref differs in this worker's repository, so the session's version is now $renamed"
    fi
done < "$state/refs"

for copy in "$state"/nested/*; do
    [ -f "$copy/place" ] || continue
    read -r commit link < "$copy/place"
    [ -f "$link" ] || continue
    nested=$(mktemp -d "$common/worktrees/nested-XXXXXX")
    cp -Rp "$copy/admin/." "$nested"
    printf '%s\n' "$PWD/$link" > "$nested/gitdir"
    printf 'gitdir: %s\n' "$nested" > "$link"
    branch=$(git --git-dir="$nested" symbolic-ref -q HEAD) || continue
    if [ "$exported_by" != "$own" ] || [ "$(git rev-parse -q --verify "$branch")" != "$commit" ]; then
        git --git-dir="$nested" update-ref --no-deref HEAD "$commit"
        echo "the worktree ${link%/.git} now has a detached HEAD, because $branch is in use elsewhere"
    fi
done

# Drop the stashes that the session has popped elsewhere, and add its new ones.
git stash list --format='%H %gd' | tac | while read -r commit name; do
    if grep -qx "$commit" "$state/stashes-seen" && ! grep -q "^$commit" "$state/stashes"; then
        git stash drop -q "$name"
    fi
done
tac "$state/stashes" | while read -r commit message; do
    git stash list --format=%H | grep -qx "$commit" || git stash store -q -m "$message" "$commit"
done

while IFS= read -r path && IFS= read -r repository; do
    if [ -f "$path/.git" ]; then
        printf 'gitdir: %s\n' "$admin/$repository" > "$path/.git"
        git config -f "$admin/$repository/config" core.worktree "$PWD/$path"
    fi
done < "$state/submodules"
[ ! -s "$state/submodules" ] || git submodule --quiet init
[ ! -f "$admin/config.worktree" ] || git config extensions.worktreeConfig true
