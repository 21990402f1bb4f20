"""A repository, a setup and a description of a session's files, for comparing sessions with and without a spare."""

import os
import sys

FILES = {
    "lock": b"1\n",
    "app": b"1\n",
    "gone/file": b"1\n",
    "lib/code": b"1\n",
    "lib/tool": b"1\n",
    "oah-env.toml": b'[env]\nSTAGE = "test"\n',
}
MOVE = "echo 2 > app; rm -r gone; mkdir -p new; echo 1 > new/file; chmod +x lib/tool; ln -sf app link"
"""Changes a file without changing its size, and everything else that a commit can."""
PYTHON = os.path.realpath(sys.executable)


def build_setup(python=PYTHON):
    return f"""
{python} -m venv --without-pip .venv; . .venv/bin/activate
printf '#!%s\\nimport sys; print(sys.prefix)\\n' "$PWD/.venv/bin/python" > .venv/bin/prefix; chmod 555 .venv/bin/prefix
mkdir -p lib/node_modules ~/tools .git/hooks; echo 1 | tee lib/node_modules/a ~/tools/a .git/hooks/post-merge
ln -s ~/tools/a tool; echo installed >> lock; git config tool.home ~
"""


STATE = """
(
  for top in "$PWD" ~/tools; do
    find "$top" -path "$PWD/.git" -prune -o -printf '%y %m %U:%G %P %l\\n' | sort
    find "$top" -path "$PWD/.git" -prune -o -type f -print | sort | xargs cat
  done
  git status --porcelain --ignored; git ls-files -s; git diff-files --name-only; git for-each-ref | sort -k3
  git reflog --format='%H %gs'; git fsck --no-dangling 2>&1; cat .git/config .git/HEAD .git/info/exclude .git/hooks/*
  find .git -path .git/objects -prune -o -printf '%y %m %U:%G %p\\n' | sort
  .venv/bin/prefix
) | sed 's/ses_[0-9a-z]*/SESSION/g'
"""
"""Prints the files, their modes and owners, the state of git, and the place of the working virtual environment."""
