"""Act as a person in a scratch repository, through the API of GitHub, Gitea or GitLab and with a single token."""

import base64
import contextlib
import uuid

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.pull_requests import HttpForge
from oah.core.model.forges.forge import ItemKind, ItemRef
from oah.core.parsing.git_url import parse_git_url
from oah.errors import AgentError

FILE, CONTENT = "a.py", "one = 1\ntwo = 2\nthree = 3\n"
TEXT = "OAH's forge contract suite has created this, and closes it."


class Scratch:
    """`clean_up` closes the items and deletes the branches that it has created. It never changes another branch."""

    def __init__(self, url, token):
        self.address, self.token, self._client = parse_git_url(url), token, ForgeClient()
        self._api = HttpForge(self._client, sign=None).detect(self.address, token)
        self.kind = self._api.kind
        self.base = self._client.call(token, "GET", self._api.url)["default_branch"]
        self._items, self._branches = [], []

    def call(self, method, path, /, **body):
        return self._client.call(self.token, method, f"{self._api.url}/{path}", body or None)

    def open_issue(self):
        found = self.call("POST", "issues", title="Scratch issue", **{self._api.body: TEXT})
        self._items.append(ItemRef(ItemKind.ISSUE, found[self._api.number]))
        return self._items[-1]

    def open_pull_request(self):
        """Propose a new file, and return the pull request, its branch and its commit."""
        api, branch = self._api, f"oah-scratch-{uuid.uuid4().hex[:8]}"
        self._branches.append(branch)
        commit = self._commit(branch)
        fields = {"title": "Scratch change", api.body: TEXT, api.head: branch, api.base: self.base}
        self._items.append(ItemRef(ItemKind.PULL_REQUEST, self.call("POST", api.collection, **fields)[api.number]))
        return self._items[-1], branch, commit

    def label(self, issue):
        if self.kind == "gitlab":
            return self.call("PUT", f"issues/{issue.number}", add_labels="oah")
        return self.call("POST", f"issues/{issue.number}/labels", labels=["oah"])

    def assign(self, issue, person):
        if self.kind == "gitlab":
            return self.call("PUT", f"issues/{issue.number}", assignee_ids=[person.id])
        return self.call("PATCH", f"issues/{issue.number}", assignees=[person.login])

    def write_draft(self, ref, text):
        """Start a review with a comment, and do not submit it."""
        if self.kind == "gitlab":
            return self.call("POST", f"merge_requests/{ref.number}/draft_notes", note=text)
        place = {"new_position": 1} if self.kind == "gitea" else {"line": 1, "side": "RIGHT"}
        fields = {"event": "PENDING", "body": text} if self.kind == "gitea" else {}
        return self.call(
            "POST", f"pulls/{ref.number}/reviews", comments=[{"path": FILE, "body": text, **place}], **fields
        )

    def report_failure(self, commit, name):
        state = "failed" if self.kind == "gitlab" else "failure"
        self.call("POST", f"statuses/{commit}", state=state, context=name, description="2 failed")

    def close(self, ref):
        path = f"{'issues' if ref.is_issue else self._api.collection}/{ref.number}"
        change = {"state_event": "close"} if self.kind == "gitlab" else {"state": "closed"}
        self.call(self._api.update_method, path, **change)
        self._items.remove(ref)

    def clean_up(self):
        for ref in list(self._items):
            self.close(ref)
        path = {"github": "git/refs/heads", "gitea": "branches", "gitlab": "repository/branches"}[self.kind]
        for branch in self._branches:
            with contextlib.suppress(AgentError):  # Its creation may have failed.
                self._client.send(self.token, "DELETE", f"{self._api.url}/{path}/{branch}")

    def _commit(self, branch):
        if self.kind == "gitlab":
            actions = [{"action": "create", "file_path": FILE, "content": CONTENT}]
            fields = {"branch": branch, "start_branch": self.base, "commit_message": TEXT, "actions": actions}
            return self.call("POST", "repository/commits", **fields)["id"]
        file = {"message": TEXT, "content": base64.b64encode(CONTENT.encode()).decode()}
        if self.kind == "gitea":
            return self.call("POST", f"contents/{FILE}", **file, branch=self.base, new_branch=branch)["commit"]["sha"]
        start = self.call("GET", f"git/ref/heads/{self.base}")["object"]["sha"]
        self.call("POST", "git/refs", ref=f"refs/heads/{branch}", sha=start)
        return self.call("PUT", f"contents/{FILE}", **file, branch=branch)["commit"]["sha"]
