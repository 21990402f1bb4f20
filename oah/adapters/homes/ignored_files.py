"""Copy a lead's ignored files, such as its dependencies, into a child's directory on the same host.

They are real copies, so the child's installations leave the user's alone. The kernel shares their blocks if it can.
"""

import os
import re
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path

from oah.adapters.homes.repairs import relocate_references
from oah.adapters.homes.snapshots.scan import TreeTooLarge
from oah.adapters.homes.workdir.agent_user import AgentUser

PARTIAL_COPY = ".git/oah-partial"
"""The place of a copy until it is complete."""
_PACKAGES = ("~/*/site-packages/*",)
"""The directories of installed packages, which are not searched for the project's old path.

Installers record that path beside the packages, and not in them.
"""
_TIMEOUT = timedelta(minutes=10)
_COPY = r"""
source=$1 room=$2 partial=$3; shift 3
mkdir -p .git/info && touch .git/info/exclude && { grep -vxFf .git/info/exclude || :; } > .git/oah-exclude &&
    { echo; cat .git/oah-exclude; } >> .git/info/exclude && rm .git/oah-exclude || exit
fits() {
    size=$(du -sk -- "$1" | cut -f1)
    [ -n "$size" ] && [ "$size" -le "$room" ] && room=$((room - size))
}
copy() {
    from=$source/$1 parent=$(dirname "./$1")
    # A link to a directory elsewhere, or another worktree, would lead the child back to the user's files.
    case $(realpath -m -- "$from") in "$source"/*) ;; *) [ ! -d "$from" ] || return 1;; esac
    [ ! -f "$from/.git" ] && [ "$(realpath -m -- "$parent")" = "$(realpath -ms -- "$(pwd -P)/$parent")" ] || return 1
    if [ -e "$1" ] || [ -L "$1" ]; then
        fits "$from" && cp -aTu --reflink=auto --remove-destination -- "$from" "$1"
        return
    fi
    mkdir -p -- "$parent" && rm -rf "$partial" || return 1
    cp -aT --reflink=auto -- "$from" "$partial" &
    fits "$from" || { kill $!; wait $!; return 1; }
    wait $! && mv -T -- "$partial" "$1"
}
for path; do copy "$path" || printf '%s\n' "$path"; done
rm -rf "$partial"
"""


def copy_ignored(
    user: AgentUser, source: Path, target: Path, paths: Sequence[str], *, limit: int, own: Sequence[Path]
) -> list[str]:
    """Copy git-ignored `paths` from `source` to `target`, and return the paths that failed. Raises OSError.

    If a path already exists in `target`, only its newer files are copied. All paths are added to the target's
    `.git/info/exclude`, so git ignores them there too. No agent may be running in `target`.

    `limit` is the maximum total size in bytes. `own` lists the paths that the sandbox of the copy command must include.
    """
    patterns = "".join("/" + re.sub(r"[*?\[\\ ]", r"\\\g<0>", path) + "\n" for path in paths)
    argv = ("/bin/sh", "-c", _COPY, "copy", str(source), str(limit // 1024), PARTIAL_COPY, *paths)
    done = user.run(argv, cwd=target, env={"PATH": os.defpath}, timeout=_TIMEOUT, own=own, stdin=patterns.encode())
    if done.returncode:
        raise OSError(f"cannot copy the ignored files: {done.stderr.decode(errors='replace').strip()[-300:]}")
    try:
        relocate_references(target, {str(source): str(target)}, user, only=paths, unsearched=_PACKAGES)
    except TreeTooLarge as error:
        raise OSError(f"cannot adapt the ignored files: {error}") from error
    return done.stdout.decode(errors="replace").splitlines()
