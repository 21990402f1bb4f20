"""A git server with pull requests, which needs no socket."""

import os
import shutil
import subprocess
from dataclasses import asdict
from types import SimpleNamespace

from oah.core.model.repositories.branches import PullRequestState
from oah.core.policy.repositories.change_texts import revise
from tests.support.samples.git_repos import create_repository, git

BRANCH = "oah/ses_1"
# Stands in for ssh, so that the server needs no socket.
SSH = '#!/bin/sh\nfor command; do :; done\nexec sh -c "git ${command#git-}"\n'


class Server:
    """A bare repository, its pull requests, and a person with a clone. Implements `Forge`."""

    def __init__(self, root, files):
        self.path, self.clone = root / "server.git", create_repository(root / "person", files)
        git(root, "clone", "-q", "--bare", str(self.clone), str(self.path))
        self.git("remote", "add", "origin", str(self.path))
        self.pull_requests = []
        self.private = True
        self.after_call = lambda: None

    def git(self, *arguments):
        return git(self.clone, *arguments).strip()

    def recreate(self, option):
        """Start again with an option of `git init`, and with one commit of the person's files."""
        shutil.rmtree(self.path)
        shutil.rmtree(self.clone / ".git")
        self.git("init", "-q", "-b", "main", option)
        self.git("add", "-A")
        self.git("commit", "-qm", "First")
        self.git("clone", "-q", "--bare", ".", str(self.path))
        self.git("remote", "add", "origin", str(self.path))

    def head(self, branch=BRANCH):
        return git(self.path, "for-each-ref", "--format=%(objectname)", f"refs/heads/{branch}").strip() or None

    def files(self, ref):
        return set(git(self.path, "ls-tree", "-r", "--name-only", ref).split())

    def changes(self):
        """Return the paths that a pull request from the branch shows."""
        return set(git(self.path, "diff", "--name-only", "--no-renames", f"main...{BRANCH}").split())

    def read_objects(self):
        """Return the content of every object, also of those that no branch has."""
        return subprocess.check_output(["git", "-C", self.path, "cat-file", "--batch-all-objects", "--batch"])

    def has_text(self, text):
        return text.encode() in self.read_objects()

    def subjects(self):
        return git(self.path, "log", "--reverse", "--format=%s", f"main..{BRANCH}").splitlines()

    def on(self, branch, script):
        """Run a person's script on a branch, commit its edits, and force-push."""
        commit = 'git add -A; git diff --cached --quiet || git commit -qm "By a person"'
        start = f"git fetch -qp origin; git checkout -q --detach origin/{branch}"
        identity = {f"GIT_{role}_{part}": "person" for role in ("AUTHOR", "COMMITTER") for part in ("NAME", "EMAIL")}
        whole = f"{start}\n{script}\n{commit}\ngit push -qf origin HEAD:refs/heads/{branch}"
        env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", **identity}
        subprocess.run(["sh", "-ec", whole], cwd=self.clone, env=env, check=True, stdout=subprocess.DEVNULL)

    def merge(self, style, *, delete):
        scripts = {
            "merge": f"git merge -q --no-ff --no-edit origin/{BRANCH}",
            "squash": f"git merge -q --squash origin/{BRANCH} 2>&1",
            "rebase": f"git checkout -q --detach origin/{BRANCH}; git rebase -qf origin/main",
        }
        self.on("main", scripts[style])
        self._end("merged", delete=delete)

    def reject(self, *, delete):
        self._end("closed", delete=delete)

    def _end(self, status, *, delete):
        if self.open is not None:
            git(self.path, "update-ref", f"refs/pull/{len(self.pull_requests)}/head", BRANCH)
            self.open.state = PullRequestState(status=status, head=self.head(), base="main")
        if delete:
            git(self.path, "update-ref", "-d", f"refs/heads/{BRANCH}")

    @property
    def open(self):
        return next((each for each in self.pull_requests if each.state.status == "open"), None)

    def read(self, repository, token, url):
        return next(each.state for each in self.pull_requests if each.url == url)

    def is_private(self, repository, token):
        return self.private

    def list_comments(self, repository, token, url):
        return []

    def update(self, request):
        if self.open is None or self.open.branch != request.branch:
            return None
        self.open.status = request.status
        texts = revise(self.open.title, self.open.description, request.new_title, request.new_body)
        self.open.title, self.open.description = texts
        return self.open.url

    def create(self, request):
        url = f"https://forge.example.test/pulls/{len(self.pull_requests) + 1}"
        self.pull_requests.append(SimpleNamespace(**asdict(request), url=url, state=PullRequestState(status="open")))
        self.after_call()
        return url
