# Copy a worktree's git state into a directory that a snapshot can carry. Runs in the worktree, as the agents' user.
# Arguments: that directory, the session's branch, the base commit if it is known, and how many commits up to the base
# to include for hosts whose clone is older.
set -eu
state=$1 own=$2 base=$3 history=$4
admin=$(git rev-parse --absolute-git-dir)
common=$(git rev-parse --path-format=absolute --git-common-dir)
mkdir -p "$state/admin" "$state/packs" "$state/lfs"
touch "$state/packed" "$state/stashes-seen"

if [ ! -s "$state/base" ]; then
    [ -n "$base" ] || base=$(git merge-base HEAD "$(git --git-dir="$common" rev-parse HEAD)" || git rev-parse HEAD)
    if [ "$history" -gt 0 ]; then
        { echo "$base"; git rev-parse -q --verify "^$base~$history" || :; } |
            git pack-objects -q --revs --stdout > "$state/history"
    fi
    echo "$base" > "$state/base"
fi
read -r base < "$state/base"
echo "$own" > "$state/own"

# HEAD, the index, the reflog, a merge or rebase in progress, and the repositories of submodules. Objects never change,
# so their copies are kept.
find "$state/admin" -mindepth 1 -depth \( -type d -empty -o ! -type d ! -path "$state/admin/*/objects/*" \) -delete
cp -Rpu "$admin/." "$state/admin"
rm -f "$state/admin/gitdir" "$state/admin/commondir" "$state/admin/locked"
find "$state/admin" -name '*.lock' -type f -delete
# The reftable format keeps HEAD and its log in binary files, so git must list them.
git symbolic-ref -q HEAD > "$state/head" || git rev-parse HEAD > "$state/head"
git reflog show --format='%H %gs' HEAD -- > "$state/reflog" 2> /dev/null || :
if [ -d "$admin/modules" ]; then
    ADMIN=$admin git submodule --quiet foreach --recursive \
        'at=$(git rev-parse --absolute-git-dir); printf "%s\n%s\n" "$displaypath" "${at#"$ADMIN"/}"' || :
fi > "$state/submodules"

# Worktrees that the agent has added inside its own. Their HEAD and index are in the shared repository.
rm -rf "$state/nested"
mkdir "$state/nested"
count=0
for link in "$common"/worktrees/*/gitdir; do
    read -r target 2> /dev/null < "$link" || continue
    case $target in "$PWD"/*/.git) [ -f "$target" ] || continue ;; *) continue ;; esac
    commit=$(git --git-dir="${link%/*}" rev-parse -q --verify HEAD) || continue
    copy=$state/nested/$((count += 1))
    mkdir -p "$copy"
    cp -Rp "${link%/*}" "$copy/admin"
    find "$copy" -name '*.lock' -type f -delete
    git --git-dir="${link%/*}" symbolic-ref -q --short HEAD > "$copy/branch" || :
    printf '%s %s\n' "$commit" "${target#"$PWD"/}" > "$copy/place"
done

# The repository is shared. The session's refs are those that it has checked out, or that point to its commits.
branches=$(
    echo "$own"
    git symbolic-ref -q --short HEAD || :
    cat "$state"/nested/*/branch 2> /dev/null || :
    sed -n 's/^[0-9a-f]* checkout: moving from .* to \([^ ]*\)$/\1/p' "$state/reflog"
    [ ! -f "$admin/logs/HEAD" ] || sed -n 's/.*\tcheckout: moving from .* to \([^ ]*\)$/\1/p' "$admin/logs/HEAD"
)
set -f
{
    # shellcheck disable=SC2046 # The output is a list of arguments.
    git for-each-ref --format='%(objectname) %(refname)' $(printf 'refs/heads/%s\n' $branches)
    git for-each-ref --format='%(objectname) %(refname)' --merged HEAD --no-merged "$base" refs/heads refs/tags |
        grep -v ' refs/heads/oah/' || :
} | sort -u > "$state/refs"
# Git before 2.36 names a stash after the last part of its branch.
case $(git version) in *' 2.3'[45].*) branches=$(echo "$branches" | sed 's,[^ ]*/,,g') ;; esac
git stash list --format='%H %gs' |
    { grep -iF -f "$state/stashes-seen" -e "$(printf ' on %s: \n' $branches '(no branch)')" || :; } > "$state/stashes"
cut -d' ' -f1 "$state/stashes" | sort -u -o "$state/stashes-seen" - "$state/stashes-seen"

# Each turn packs only the objects that earlier turns have not.
{
    cut -d' ' -f1 "$state/refs" "$state/stashes" "$state/reflog"
    git rev-list --no-walk --ignore-missing HEAD ORIG_HEAD CHERRY_PICK_HEAD REVERT_HEAD REBASE_HEAD --
    git for-each-ref --format='%(objectname)' refs/bisect refs/rewritten refs/worktree
    grep -rhoIE --exclude-dir=modules --exclude=FETCH_HEAD '\b[0-9a-f]{40,64}\b' "$state/admin" "$state/nested" || :
} | git rev-list --objects --no-object-names --ignore-missing --single-worktree --indexed-objects --stdin \
    "^$base" "^$base^{tree}" > "$state/reachable"
set +f
for copy in "$state"/nested/*; do
    [ -d "$copy" ] || continue
    GIT_INDEX_FILE=$copy/admin/index git rev-list --objects --no-object-names --single-worktree --indexed-objects \
        "$(cut -d' ' -f1 "$copy/place")" "^$base" "^$base^{tree}" >> "$state/reachable"
done
sort -u "$state/reachable" | comm -23 - "$state/packed" > "$state/new"
if [ -s "$state/new" ]; then
    git pack-objects -q --stdout < "$state/new" > "$state/pack"
    mv "$state/pack" "$state/packs/$(head -n 1 "$state/new")"
    if [ -d "$common/lfs/objects" ]; then
        git cat-file --batch-check < "$state/new" | sed -n 's/ blob 1[0-9][0-9]$//p' | git cat-file --batch |
            sed -n 's|^oid sha256:\(\(..\)\(..\)[0-9a-f]*\)$|\2/\3/\1|p' | while read -r object; do
                [ ! -f "$common/lfs/objects/$object" ] || install -Dm644 "$common/lfs/objects/$object" "$state/lfs/$object"
            done
    fi
    sort -u -o "$state/packed" "$state/packed" "$state/new"
fi
rm "$state/reachable" "$state/new"
