"""A repository of the mock forge, and what its people do there."""

import uuid
from types import SimpleNamespace
from urllib.parse import urlsplit

DIFF = "@@ -0,0 +1,4 @@\n+one = 1\n+two = 2\n+three = 3\n+four = 4\n"


class MockRepository:
    """The state of one repository, and the actions of its people."""

    def __init__(self, forge, name):
        self.push_times = {}
        self.forge, self.name, self.id = forge, name, next(forge.ids)
        self.items, self.checks, self.logs = {}, {}, {}
        self.files, self.is_public = {}, False
        self.visibility = None
        """A visibility on GitLab, such as `internal`, that replaces `is_public`."""
        self.rights, self.writers = "admin", {"oah", "ann", "robot"}
        self.has_label, self.pushed_at, self.branches = False, forge.clock.now(), {}
        self.commit_times = {}

    @property
    def url(self):
        return f"{self.forge.origin}/team/{self.name}.git"

    def open(self, title="Fix it", body="It is broken", by="ann", branch=None, fork=False, base=None):
        """Open an issue, or a pull request if it has a branch. An issue's `base` is Gitea's branch field.

        `files` has each changed file's hunks, by its path or by its old and its new path.
        """
        number, now = len(self.items) + 1, self.forge.clock.now()
        self.items[number] = item = SimpleNamespace(
            number=number,
            title=title,
            body=body,
            by=by,
            branch=branch,
            fork=fork,
            base=base,
            state="open",
            created=now,
            updated=now,
            head=self._commit(),
            draft=False,
            conflicts=False,
            labelled=False,
            locked=False,
            confidential=False,
            assets=[],
            assigned=False,
            reviewers=[],
            mergeability_at=None,
            refuses=False,
            refuses_lines=False,
            files={"a.py": DIFF},
            drafts=[],
            comments=[],
            reviews=[],
            events=[],
            url=f"{self.forge.origin}/team/{self.name}/{'pulls' if branch else 'issues'}/{number}",
        )
        return item

    def _commit(self):
        commit = f"{next(self.forge.ids):040x}"
        self.commit_times[commit] = self.forge.clock.now()
        return commit

    def update(self, item, **fields):
        vars(item).update(fields, updated=self.forge.clock.now())

    def _add(self, item, entries, **fields):
        entries.append(SimpleNamespace(id=next(self.forge.ids), at=self.forge.clock.now(), edited=None, **fields))
        self.update(item)
        return entries[-1]

    def comment(self, item, text, by="ann"):
        return self._add(item, item.comments, text=text, by=by, hidden=False, parent=None)

    def reply_to_comment(self, item, parent, text, by="ann"):
        """Press Reply under a plain comment. Only GitLab makes a thread of them."""
        if not any(each.parent == parent.id for each in item.comments):
            parent.touched = self.forge.clock.now()
        comment = self.comment(item, text, by)
        comment.parent = parent.id
        return comment

    def react(self, comment):
        """Add a reaction, such as a thumbs-up."""
        comment.touched = self.forge.clock.now()

    def mention_privately(self, item):
        """Add a note that the token may not read. GitLab removes it from a page that it has already cut."""
        self.comment(item, "mentioned in a private project").hidden = True

    def review(self, item, text="", lines=(), by="ann", state="changes"):
        """Submit a review. Each line is a path, a line number (negative on the old side) or a range, and a text."""
        review = self._add(item, item.reviews, text=text, by=by, state=state, lines=[], dismissed=False)
        for path, line, remark in lines:
            self._add(item, review.lines, text=remark, by=by, path=path, line=line, parent=None, resolved=False)
        if self.forge.kind == "gitlab":  # The summary and the system note are stored last.
            review.id, review.system_note = next(self.forge.ids), next(self.forge.ids)
        return review

    def dismiss(self, item, review):
        review.dismissed = True
        self._add(item, item.events, kind="dismiss", by="ann", review=review)

    def reply(self, item, parent, text, by="ann"):
        """Continue the review thread that the line comment `parent` opens."""
        [comment] = self.review(item, lines=[(parent.path, parent.line, text)], by=by, state="comment").lines
        comment.parent = parent.id
        return comment

    def edit_comment(self, item, comment, text):
        vars(comment).update(text=text, edited=self.forge.clock.now())
        self.update(item)

    def set_milestone(self, item):
        self._add(item, item.events, kind="milestone", by="ann")

    def upload(self, name, content):
        """Store a file, and return the link that the forge's editor inserts."""
        number = next(self.forge.ids)
        secret = uuid.UUID(int=number)
        on_github = f"assets/{secret}" if name.endswith(".png") else f"files/{number}/{name}"
        link = {
            "github": f"{self.forge.origin}/user-attachments/{on_github}",
            "gitea": f"/attachments/{secret}",
            "gitlab": f"/uploads/{secret.hex}/{name}",
        }[self.forge.kind]
        self.files[urlsplit(link).path] = content
        return link

    def label(self, item, by="ann", add=True):
        item.labelled = add
        return self._add(item, item.events, kind="add" if add else "remove", by=by)

    def assign(self, item, by="ann"):
        """Assign an issue to the token's account."""
        item.assigned = True
        return self._add(item, item.events, kind="assign", by=by)

    def push_to_base(self):
        """GitHub then changes every pull request's document. It and GitLab look for conflicts only once asked."""
        self.pushed_at = self.forge.clock.now()
        for item in self.items.values():
            item.mergeability_at = "unasked"

    def read_conflicts(self, item, asks=True):
        if item.mergeability_at == "unasked":
            if not asks:
                return None
            item.mergeability_at = self.forge.clock.seconds + 5
        is_known = self.forge.kind == "gitea" or (item.mergeability_at or 0) <= self.forge.clock.seconds
        return item.conflicts if is_known else None

    def edit(self, item, body, by=None):
        item.body = body
        self._add(item, item.events, kind="edit", by=by or item.by)

    def push(self, item):
        """Move a pull request's head. As under a common branch rule, that dismisses its approvals."""
        self.update(item, head=self._commit())
        self.push_times[item.head] = item.updated
        for review in [each for each in item.reviews if each.state == "approved" and not each.dismissed]:
            self.dismiss(item, review)

    def check(self, revision, name, state, description="", log=None, in_child=False, **on_github):
        """Report a check. One with a log is a job of the forge's own CI. On GitHub, it can be `hung` or `cancelled`.

        There, each `run` is a check suite that keeps its own latest jobs. It is a number, a workflow and an event.
        """
        check = SimpleNamespace(
            id=next(self.forge.ids),
            name=name,
            state=state,
            text=description,
            at=self.forge.clock.now(),
            log=log,
            in_child=in_child,
            **{"run": (0, "ci", "push"), "app": "github-actions", "annotations": (), **on_github},
        )
        self.checks.setdefault(revision, {})[name, check.run] = self.logs[check.id] = check
