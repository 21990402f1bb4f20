# Fill in a new worktree's LFS content and submodules from the repository's own copies, without using the network.
# Runs in the worktree, as the agents' user. The arguments are the checkout and the user's global ignore rules.
# A lead's child has a repository of its own, so a third argument names the git directory with those copies.
# Prints a line for anything that stays missing.
set -eu
common=${3:-$(git rev-parse --path-format=absolute --git-common-dir)}

checkout_lfs() {
    [ -n "$(git ls-files ':(attr:filter=lfs)' | head -n 1)" ] || return 0
    if ! git lfs checkout > /dev/null 2>&1; then
        echo "Git LFS files are pointers, because git-lfs is not installed on the worker or failed"
    elif git lfs ls-files | grep -q '^[0-9a-f]* - '; then
        echo "some Git LFS files are pointers; run git lfs fetch in the repository"
    fi
}

# $1 is the git directory that holds the submodules' repositories.
checkout_submodules() {
    [ -f .gitmodules ] || return 0
    git config -f .gitmodules --name-only --get-regexp '^submodule\..*\.path$' | while IFS= read -r key; do
        path=$(git config -f .gitmodules "$key")
        section=${key%.path}
        source=$1/modules/${section#submodule.}
        if [ -d "$source" ] && git submodule --quiet init -- "$path" &&
            git -c protocol.allow=never -c protocol.file.allow=always -c "$section.url=$source" \
                submodule --quiet update --checkout -- "$path" < /dev/null >&2; then
            # Git writes a relative link, which breaks while the sandbox has moved the worktree.
            module=$(git -C "$path" rev-parse --absolute-git-dir)
            printf 'gitdir: %s\n' "$module" > "$path/.git"
            git -C "$path" remote set-url origin "$(git config "$section.url")"
            git -C "$path" config oah.base "$(git -C "$path" rev-parse HEAD)"  # cleanup keeps later commits
            (cd "./$path" && checkout_lfs && checkout_submodules "$source")
        else
            echo "the submodule $path is empty; run git submodule update --init in the repository"
        fi
    done
}

# Copy the ignored files, such as .env, that the checkout $1 lists in .worktreeinclude. Existing files are kept.
# $2 has the global ignore rules.
copy_included() {
    [ -f "$1/.worktreeinclude" ] || return 0
    lists=$(git rev-parse --absolute-git-dir)/oah
    {
        tr '\r' '\n' < "$1/.worktreeinclude" > "$lists-include" || :
        printf '%s' "$2" > "$lists-ignore"
        git -C "$1" ls-files -z --others --ignored --exclude-from="$lists-include" -- ':(exclude,glob)**/.oah/**' |
            git -c core.excludesFile="$(git config --path core.excludesFile || echo "$lists-ignore")" \
                check-ignore -z --stdin |
            tar -C "$1" --null --files-from=- -cf - |
            tar --skip-old-files -xf -
    } 2>&1 | sed -n '1s/^/some files in .worktreeinclude were not copied: /p'
    rm -f "$lists-include" "$lists-ignore"
}

checkout_lfs
checkout_submodules "$common"
copy_included "$1" "$2"
