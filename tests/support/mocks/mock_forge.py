"""A forge in memory that speaks the API of GitHub, Gitea or GitLab.

The documents have only the fields that OAH reads. `serve` puts it on loopback, and `in_process` needs no socket.
"""

import contextlib
import hashlib
import itertools
import json
import re
import threading
import zlib
from collections import Counter
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

import httpx

from oah.adapters.forge.client import ForgeClient
from oah.adapters.forge.project_factory import HttpProjects
from oah.core.parsing.git_url import parse_git_url
from tests.support.clock import ManualClock
from tests.support.mocks.github_limits import Limits
from tests.support.mocks.mock_repository import MockRepository

KINDS = ("github", "gitea", "gitlab")
TOKEN = "dummy-forge-token"
FINE_GRAINED = "github_pat_dummy"
"""Like the real kind of token, it cannot use the Checks API."""
APP_ID = "7"
USERS = {"oah": 1, "ann": 2, "eve": 3, "robot": 4}
"""`oah` owns the token, `ann` is a writer, `eve` is a stranger and `robot` is a bot with write access."""
HUNK = "@@ -1 +1 @@\n-old line\n+new line"
BASE_COMMIT = "b" * 40
JOB_OFFSET = 50
"""The number in the address of a job's page on Gitea is not the job's ID."""
REVIEW_NOTES = {
    "changes": "requested changes",
    "comment": "left review comments",
    "approved": "approved this merge request",
}
"""GitLab's system note for each state of a review."""
ROOTS = {"github": "/api/v3", "gitea": "/api/v1", "gitlab": "/api/v4"}


class MockForge:
    """`requests` has the method, path, query, body and status of each request. `hook` runs around each one."""

    def __init__(self, kind, clock=None):
        self.kind, self.clock, self.origin = kind, clock or ManualClock(), "http://127.0.0.1:9"
        self.ids, self.repositories, self.requests = itertools.count(100), {}, []
        self.hook = lambda phase, method, path: None
        self.tokens = {TOKEN, FINE_GRAINED}
        self.forbidden = None
        """A pattern for the paths that no token may read."""
        self.failing = None
        """A pattern for the requests, as `METHOD PATH`, that are answered with 500."""
        self.is_limited = False
        self.app_permissions = {"actions": "read"}
        self.granted = {}
        """The permissions that the App had when each of its tokens was made."""
        self.links_unchanged_pages = kind == "gitlab"
        """Whether a 304 has the `Link` header."""
        self.version = "1.25.5"
        self.limits = Limits(self.clock)
        """GitHub's limits, which all tokens share. An App's own requests for tokens have others."""

    def create(self, name="shop"):
        return self.repositories.setdefault(name, MockRepository(self, name))

    def answer(self, method, url, headers, body):
        """Return a status, headers and a body."""
        parts = urlsplit(url)
        query, sent = dict(parse_qsl(parts.query)), {"Date": format_datetime(self.clock.now(), usegmt=True)}
        self.hook("before", method, parts.path)
        paging = {}
        resource = self._find_resource(parts.path)
        refusal = resource and self.limits.refuse(method, resource)
        status, more, document = refusal or (None, {}, None)
        if self.failing and re.search(self.failing, f"{method} {parts.path}"):
            status, document = 500, {}
        elif not refusal:
            status, document = self._route(method, parts.path, query, headers, body, paging)
        self.hook("after", method, parts.path)
        content = document if isinstance(document, str | bytes) else json.dumps(document, default=_format)
        content = content.encode() if isinstance(content, str) else content
        if status == 302:
            sent["Location"] = document
        elif status == 200 and method == "GET" and self.kind != "gitea":
            token = headers.get("Authorization", "").encode()
            sent["ETag"] = f'W/"{hashlib.md5(token + content).hexdigest()}"'
            status, content = (304, b"") if headers.get("If-None-Match") == sent["ETag"] else (status, content)
        if paging and (status != 304 or self.links_unchanged_pages):
            address = f"https://public-name.test{parts.path}"  # A forge behind a proxy names another host.
            links = (f'<{address}?{urlencode(query | {"page": page})}>; rel="{name}"' for name, page in paging.items())
            sent["Link"] = ", ".join(links)
        if resource and not refusal and status != 304:
            self.limits.count(resource)
        sent |= more | (self.limits.headers(resource) if resource else {})
        self.requests.append((method, parts.path, query, body, status))
        return status, {"Content-Type": "application/json", **sent}, content

    def _find_resource(self, path):
        """Return the quota that a request counts towards, if any."""
        if self.kind != "github" or path.endswith(("/installation", "/access_tokens")):
            return None
        return "graphql" if path == "/api/graphql" else "core" if path.startswith(ROOTS["github"]) else None

    def _route(self, method, path, query, headers, body, paging):
        if found := re.fullmatch(r"/storage/(\w+)/(\d+)", path):
            return 200, self.repositories[found[1]].logs[int(found[2])].log + headers.get("Authorization", "")
        if found := re.fullmatch(r"/team/(\w+)/actions/runs/1/jobs/(\d+)/logs", path):  # Gitea's pages take no token.
            repo = self.repositories[found[1]]
            return 200, repo.logs[int(found[2]) + JOB_OFFSET].log if repo.is_public else "<!DOCTYPE html>Sign in"
        if path.endswith("/installation"):
            return 200, {"id": 9, "app_slug": "oah", "permissions": self.app_permissions}
        if path.endswith("/access_tokens"):
            self.tokens.add(token := f"ghs_dummy{next(self.ids)}")
            self.granted[token] = self.app_permissions
            self.limits.install_app(len(self.repositories))
            return 201, {"token": token, "permissions": self.app_permissions}
        if found := re.fullmatch(r"/signed/(\w+)/1-(.+)\.png", path):
            is_valid = "Authorization" not in headers and query == {"jwt": "dummy", "v": "4"}
            return (
                (200, self.repositories[found[1]].files[f"/user-attachments/assets/{found[2]}"])
                if is_valid
                else (403, {})
            )
        token = headers.get("Authorization", "").removeprefix("Bearer ")
        with_files = self.repositories.values() if re.search("attachments/|uploads/", path) else ()
        files = (data for repo in with_files for at, data in repo.files.items() if path.endswith(at))
        found = next(((200, each) for each in files), None)
        if found and token == FINE_GRAINED:
            return 404, {}
        return self._refuse(token, path) or found or self._call(method, path, query, headers, body, paging)

    def _refuse(self, token, path):
        if token not in self.tokens:
            return 401, {}
        if self.is_limited:  # GitHub does not always add Retry-After.
            return 403, {"message": "You have exceeded a secondary rate limit."}
        by_kind = "/check-runs" if token == FINE_GRAINED else "/user$" if token.startswith("ghs_") else None
        ungranted = "/actions/" if "actions" not in self.granted.get(token, ["actions"]) else None
        if any(each and re.search(each, path) for each in (by_kind, ungranted, self.forbidden)):
            return 403, {"message": "Resource not accessible"}
        return None

    def _query(self, query, variables):
        if "resolveReviewThread" in query:
            name, number, first = variables["id"].split(":")
            resolve(self.repositories[name].items[int(number)], int(first))
        elif "reviewThreads" in query:
            threads = list_threads(self.repositories[variables["name"]], variables["number"], variables["after"])
            return {"data": {"repository": {"pullRequest": {"reviewThreads": threads}}}}
        if query.startswith("mutation"):
            return {"data": {re.search(r"\{ (\w+)", query)[1]: {"clientMutationId": None}}}
        if "name" in variables:
            repo = self.repositories[variables["name"]]
            wanted = re.findall(r"(\w+): pullRequest\(number: (\d+)\)", query)
            if any(int(number) not in repo.items for _, number in wanted):
                return {"errors": [{"type": "NOT_FOUND"}]}
            return {"data": {"repository": {name: summarize(repo, repo.items[int(n)]) for name, n in wanted}}}
        name, number = variables["id"].split(":")
        edits = [each for each in self.repositories[name].items[int(number)].events if each.kind == "edit"]
        nodes = [{"editedAt": e.at, "editor": {"login": e.by, "databaseId": USERS[e.by]}} for e in reversed(edits)]
        return {
            "data": {"node": {"lastEditedAt": edits[-1].at if edits else None, "userContentEdits": {"nodes": nodes}}}
        }

    def _call(self, method, path, query, headers, body, paging):
        if path == "/api/graphql":
            return 200, self._query(**body)
        root = ROOTS[self.kind]
        if self.kind == "gitea" and path == f"{root}/version":
            return 200, {"version": self.version}
        if path == f"{root}/users":
            return 200, [{"id": USERS[query["username"]]}]
        if found := re.fullmatch(rf"{root}/users?(?:/(\d+))?", path):
            own = {"id": 1, "username" if self.kind == "gitlab" else "login": "oah"}
            return 200, {"id": int(found[1]), "bot": found[1] == str(USERS["robot"])} if found[1] else own
        found = re.fullmatch(rf"{root}/(?:repos/team/|projects/team%2F)(\w+)/?(.*)", path)
        if not found or found[1] not in self.repositories:
            return 404, {}
        kind = {"github": GitHub, "gitea": Gitea, "gitlab": GitLab}[self.kind]
        api = kind(self.repositories[found[1]], query, body, paging)
        api.renders = headers.get("Accept") == "application/vnd.github.full+json"
        for pattern, handler in api.routes().items():
            if arguments := re.fullmatch(pattern, f"{method} {found[2]}"):
                with contextlib.suppress(KeyError):
                    result = handler(
                        *(int(a) if a.isdecimal() and len(a) < 40 else unquote(a) for a in arguments.groups())
                    )
                    return result if isinstance(result, tuple) else (200, result)
        return 404, {}


def _format(timestamp):
    return timestamp.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def summarize(repo, item):
    """Describe a pull request in GitHub's GraphQL API."""
    states = {"failed": "FAILURE", "passed": "SUCCESS", "pending": "PENDING"}
    checks = repo.checks.get(item.head, {}).values()
    counts = Counter((bool(each.log), states.get(each.state, "CANCELLED")) for each in checks)
    contexts = {
        field: [{"state": state, "count": count} for (kind, state), count in sorted(counts.items()) if kind == is_job]
        for field, is_job in (("checkRunCountsByState", True), ("statusContextCountsByState", False))
    }
    return {
        "number": item.number,
        "headRefOid": item.head,
        "mergeable": {None: "UNKNOWN", True: "CONFLICTING", False: "MERGEABLE"}[repo.read_conflicts(item)],
        "statusCheckRollup": {"contexts": contexts} if checks else None,
    }


def list_threads(repo, number, after):
    """Return a page of a pull request's review threads in GitHub's GraphQL API."""
    start = int(after or 0)
    nodes = [
        {"id": f"{repo.name}:{number}:{each.id}", "isResolved": each.resolved}
        | {"comments": {"nodes": [{"fullDatabaseId": str(each.id)}]}}
        for each in line_comments(repo.items[number])
        if each.parent is None
    ]
    more = {"hasNextPage": len(nodes) > start + 100, "endCursor": str(start + 100)}
    return {"nodes": nodes[start : start + 100], "pageInfo": more}


def resolve(item, first):
    """Resolve the review thread that the comment with this ID opens. That does not update the pull request."""
    for each in line_comments(item):
        each.resolved |= first in (each.id, each.parent)
    return {}


def ends(line):
    """Return the first line of a range or None, and the last line."""
    return line if isinstance(line, tuple) else (None, line)


def list_files(item):
    """Return the old path, the new path and the hunks of each changed file."""
    return [(*((name, name) if isinstance(name, str) else name), hunks) for name, hunks in item.files.items()]


def list_places(item):
    """Return the old path, the new path, the old number and the new number of each line in the diff."""
    places = []
    for *paths, hunks in list_files(item):
        for line in hunks.splitlines():
            if header := re.match(r"@@ -(\d+)\S* \+(\d+)", line):
                old, new = (itertools.count(int(each)) for each in header.groups())
            else:
                places.append((*paths, None if line[0] == "+" else next(old), None if line[0] == "-" else next(new)))
    return places


def list_pending(item):
    """Return the unsent reviews of the token's account."""
    return [each for each in item.reviews if (each.by, each.state) == ("oah", "pending")]


def line_comments(item):
    return [each for review in item.reviews for each in review.lines]


def assignments(item):
    return [each for each in item.events if each.kind == "assign"]


def labellings(item):
    return [each for each in item.events if each.kind in ("add", "remove")]


class Api:
    def __init__(self, repository, query, body, paging):
        self.repo, self.query, self.body, self.paging = repository, query, body, paging

    def page(self, entries):
        size = min(
            int(self.query.get("per_page") or self.query.get("limit", 30)), 50 if isinstance(self, Gitea) else 100
        )
        entries, number = list(entries), int(self.query.get("page", 1))
        if number > 1 or isinstance(self, GitLab):
            self.paging["first"] = 1
        if len(entries) > number * size and not isinstance(self, Gitea):  # Gitea omits it from several lists.
            self.paging["next"] = number + 1
        return entries[(number - 1) * size : number * size]

    def changed(self, parameter):
        since = datetime.fromisoformat(self.query[parameter])
        return [each for each in self.repo.items.values() if each.updated >= since]

    def checks(self, revision):
        return self.repo.checks.get(revision, {}).values()

    def post(self, number):
        if self.repo.items[number].refuses:
            return 403, {"message": "You cannot comment here"}
        return 201, {"id": self.repo.comment(self.repo.items[number], self.body["body"], by="oah").id}

    def post_reply(self, number, parent):
        item = self.repo.items[number]
        self.repo.reply(item, {each.id: each for each in line_comments(item)}[parent], self.body["body"], by="oah")
        return 201, {}

    def revision(self, number):
        """Return the commit of a workflow run or a pipeline, which is numbered by its commit's position."""
        return list(self.repo.checks)[number]

    def pipelines(self, revision):
        return [{"id": number} for number, each in enumerate(self.repo.checks) if each == revision]

    def patch(self, comment_id):
        items = self.repo.items.values()
        item, comment = {c.id: (each, c) for each in items for c in (*each.comments, *line_comments(each))}[comment_id]
        comment.text = self.body["body"]
        if self.repo.forge.kind == "github":
            self.repo.update(item)
        return {}

    def open_pulls(self):
        return [each for each in self.repo.items.values() if each.branch and each.state == "open"]

    def shared_routes(self):
        """Return the routes for labels, and those with which a scratch repository is filled."""
        return {
            "GET labels": lambda: self.page([{"name": "oah"}] * self.repo.has_label),
            "POST labels": lambda: (201, vars(self.repo).update(has_label=True) or {}),
            "POST (?:issues|pulls|merge_requests)": self.create,
            r"(?:PATCH|PUT) (?:issues|pulls|merge_requests)/(\d+)": self.change,
            r"POST issues/(\d+)/labels": self.change,
            r"POST pulls/(\d+)/requested_reviewers": lambda n: (201, self.change(n)),
            "GET git/ref/heads/main": lambda: {"object": {"sha": "0" * 40}},
            "POST git/refs": lambda: (201, {}),
            "(?:POST|PUT) (?:contents/a.py|repository/commits)": self.commit,
            "POST statuses/(.+)": lambda commit: (
                self.repo.check(commit, self.body["context"], "failed", self.body["description"]) or {}
            ),
        }

    def create(self):
        body = self.body
        branch = body.get("head") or body.get("source_branch")
        item = self.repo.open(body["title"], body.get("body") or body["description"], "oah", branch)
        item.head = self.repo.branches.get(branch)
        return 201, self.item(item)

    def commit(self):
        commit = self.repo.branches[self.body.get("new_branch") or self.body["branch"]] = (
            f"{next(self.repo.forge.ids):040x}"
        )
        return 201, {"id": commit, "commit": {"sha": commit}}

    def change(self, number):
        item, fields = self.repo.items[number], self.body.keys()
        item.title = self.body.get("title", item.title)
        item.body = self.body.get("body", self.body.get("description", item.body))
        if fields & {"labels", "add_labels"}:
            self.repo.label(item, by="oah")
        if fields & {"assignees", "assignee_ids"}:
            self.repo.assign(item, by="oah")
        if fields & {"state", "state_event"}:
            self.repo.update(item, state="closed")
        if fields & {"reviewers", "reviewer_ids"}:
            by_id = [login for login, each in USERS.items() if each in self.body.get("reviewer_ids", ())]
            self.repo.update(item, reviewers=by_id or list(dict.fromkeys(item.reviewers + self.body["reviewers"])))
        return {}


class GitHub(Api):
    REJECTED = "CHANGES_REQUESTED"
    STATUS = "state"
    LOCKED = "locked"

    def routes(self):
        items, rights = self.repo.items, self.repo.rights
        permissions = {"push": rights != "read", "admin": rights == "admin"}
        return self.shared_routes() | {
            "GET ": lambda: {
                "id": self.repo.id,
                "default_branch": "main",
                "permissions": permissions,
                "private": not self.repo.is_public,
            },
            "GET pulls": lambda: [
                self.pull_request(each) for each in self.open_pulls() if f"team:{each.branch}" == self.query["head"]
            ],
            "GET issues": lambda: self.page(map(self.issue, self.changed("since"))),
            r"GET issues/(\d+)": lambda n: self.issue(items[n]),
            r"GET pulls/(\d+)": lambda n: self.pull_request(items[n]),
            r"GET issues/(\d+)/comments": lambda n: self.page(map(self.plain_comment, items[n].comments)),
            r"GET issues/comments/(\d+)": lambda n: self.plain_comment(self.find(n, lambda item: item.comments)),
            r"GET pulls/comments/(\d+)": lambda n: self.line_comment(self.find(n, line_comments)),
            r"GET pulls/(\d+)/reviews/(\d+)": lambda _, n: self.review(self.find(n, lambda item: item.reviews)),
            r"POST issues/(\d+)/comments": self.post,
            r"PATCH issues/comments/(\d+)": self.patch,
            r"GET issues/(\d+)/events": lambda n: self.page(self.events(items[n])),
            r"GET pulls/(\d+)/reviews": lambda n: self.page(map(self.review, items[n].reviews)),
            r"GET pulls/(\d+)/comments": lambda n: self.page(
                self.line_comment(c) | {"pull_request_review_id": r.id} for r in items[n].reviews for c in r.lines
            ),
            r"POST pulls/(\d+)/reviews": self.post_review,
            r"GET pulls/(\d+)/files": lambda n: self.page(
                {"filename": new, "patch": hunks} | ({"previous_filename": old} if old != new else {})
                for old, new, hunks in list_files(items[n])
            ),
            r"POST pulls/(\d+)/comments/(\d+)/replies": self.post_reply,
            r"GET check-runs/(\d+)/annotations": self.annotations,
            "GET actions/runs": lambda: {"workflow_runs": self.workflow_runs(self.query["head_sha"])},
            r"GET actions/runs/(\d+)/jobs": lambda n: {"jobs": self.page(self.jobs(n))},
            r"GET collaborators/(.+)/permission": self.permission,
            r"GET git/commits/(\w+)": self.git_commit,
            "GET activity": lambda: [{"after": head, "timestamp": at} for head, at in self.repo.push_times.items()],
            r"GET commits/(.+)/status": lambda r: {"sha": r, "statuses": self.page(self.statuses(r))},
            r"GET commits/(.+)/check-runs": lambda r: {
                "check_runs": self.page(self.check_run(r, each) for each in self.checks(r) if each.log)
            },
            r"GET actions/jobs/(\d+)/logs": lambda n: (302, f"{self.storage()}/storage/{self.repo.name}/{n}"),
        }

    def post_review(self, number):
        """One line outside the diff refuses the whole review."""
        item, lines = self.repo.items[number], []
        if list_pending(item):
            return 422, {"message": "User can only have one pending review per pull request"}
        for each in self.body["comments"]:
            is_old, start = each["side"] == "LEFT", each.get("start_line")
            shown = {old if is_old else new for _, path, old, new in list_places(item) if path == each["path"]}
            if item.refuses_lines or not {start or each["line"], each["line"]} <= shown or start == each["line"]:
                return 422, {}
            line = -each["line"] if is_old else (start, each["line"]) if start else each["line"]
            lines.append((each["path"], line, each["body"]))
        return self.submit_review(item, lines)

    def git_commit(self, commit):
        return {"committer": {"date": self.repo.commit_times[commit]}}

    def submit_review(self, item, lines):
        state = {"COMMENT": "comment", "PENDING": "pending"}[self.body.get("event", "PENDING")]
        self.repo.review(item, self.body.get("body", ""), lines, by="oah", state=state)
        return {}

    def find(self, number, entries):
        return {each.id: each for item in self.repo.items.values() for each in entries(item)}[number]

    def render(self, text):
        """Give each uploaded image a signed address, if the request has asked for HTML."""
        address = f"{self.repo.forge.origin}/signed/{self.repo.name}"
        images = (
            f'<img src="{address}/1-{each}.png?jwt=dummy&amp;v=4">' for each in re.findall(r"assets/([\w-]+)", text)
        )
        return {"body_html": text + "".join(images)} if self.renders else {}

    def suite(self, revision, check):
        return list(self.repo.checks).index(revision) * 100 + check.run[0]

    def workflow_runs(self, revision):
        runs = {self.suite(revision, each): each.run for each in self.checks(revision) if each.app == "github-actions"}
        return [
            {"id": n, "check_suite_id": n, "workflow_id": zlib.crc32(name.encode()), "event": event}
            | {"path": f".github/workflows/{name}.yml"}
            for n, (_, name, event) in runs.items()
        ]

    def jobs(self, number):
        revision = self.revision(number // 100)
        return [self.job(each) for each in self.checks(revision) if each.log and self.suite(revision, each) == number]

    def storage(self):
        """Another origin that leads to the same server."""
        return self.repo.forge.origin.replace("127.0.0.1", "localhost")

    def user(self, login):
        return {"id": USERS[login], "login": login, "type": "Bot" if login == "robot" else "User"}

    def permission(self, login):
        return {"permission": "write" if login in self.repo.writers else "read"}

    def item(self, item):
        return {
            "number": item.number,
            "title": item.title,
            "body": item.body,
            **self.render(item.body),
            "user": self.user(item.by),
            "state": "open" if item.state == "open" else "closed",
            "html_url": item.url,
            "created_at": item.created,
            "updated_at": item.updated,
            "comments": len(item.comments),
            "labels": [{"name": "oah"}] if item.labelled else [],
            "assignees": [self.user("oah")] * item.assigned,
            self.LOCKED: item.locked,
            "node_id": f"{self.repo.name}:{item.number}",
        }

    def issue(self, item):
        return self.item(item) | ({"pull_request": {"url": item.url}} if item.branch else {})

    def pull_request(self, item):
        conflicts = self.repo.read_conflicts(item)
        target = {"id": self.repo.id, "pushed_at": self.repo.pushed_at}
        return self.item(item) | {
            "merged": item.state == "merged",
            "draft": item.draft,
            "mergeable": None if conflicts is None else not conflicts,
            "head": {**self.branch(item), "sha": item.head, "repo": {"id": self.repo.id + item.fork}},
            "base": {"ref": item.base or "main", "sha": BASE_COMMIT, "repo": target},
        }

    def branch(self, item):
        return {"ref": item.branch, "label": f"team:{item.branch}"}

    def comment(self, each):
        link = f"{self.repo.forge.origin}/comments/{each.id}"
        times = {"created_at": each.at, "updated_at": each.edited or each.at}
        texts = {"body": each.text, **self.render(each.text)}
        return {"id": each.id, "user": self.user(each.by), "html_url": link, **texts, **times}

    def plain_comment(self, each):
        app = {"oah": {"id": int(APP_ID), "client_id": "Iv1.a"}, "robot": {"id": 8}}.get(each.by)
        return self.comment(each) | {"performed_via_github_app": app}

    def line_comment(self, each):
        start, line = ends(each.line)
        place = {"path": each.path, "start_line": start, "line": abs(line), "diff_hunk": HUNK}
        place["side"] = "LEFT" if line < 0 else "RIGHT"
        return self.comment(each) | place | ({"in_reply_to_id": each.parent} if each.parent else {})

    def event(self, each):
        name = "labeled" if each.kind == "add" else "unlabeled"
        return {
            "id": each.id,
            "event": name,
            "actor": self.user(each.by),
            "created_at": each.at,
            "label": {"name": "oah"},
        }

    def events(self, item):
        yield from map(self.event, labellings(item))
        for each in assignments(item):
            people = {"actor": self.user("oah"), "assignee": self.user("oah"), "assigner": self.user(each.by)}
            yield {"id": each.id, "event": "assigned", "created_at": each.at, **people}
        for each in (each for each in item.events if each.kind == "dismiss"):
            review = {"review_id": each.review.id, "state": self.review_state(each.review).lower()}
            yield {"id": each.id, "event": "review_dismissed", "created_at": each.at, "dismissed_review": review}

    def review_state(self, each):
        return self.REJECTED if each.state == "changes" else each.state.upper()

    def review(self, each):
        document = {name: value for name, value in self.comment(each).items() if not name.endswith("_at")}
        return document | {
            "state": "DISMISSED" if each.dismissed else self.review_state(each),
            "submitted_at": None if each.state == "pending" else each.at,
        }

    def statuses(self, revision):
        states = {"failed": "failure", "passed": "success", "pending": "pending"}
        return [
            {
                "context": c.name,
                self.STATUS: states[c.state],
                "description": c.text,
                "target_url": self.job_page(c) if c.log else None,
                "updated_at": c.at,
            }
            for c in self.checks(revision)
            if not c.log or isinstance(self, Gitea)
        ]

    def job_page(self, check):
        return f"/team/{self.repo.name}/actions/runs/1/jobs/{check.id - JOB_OFFSET}"

    def annotations(self, number):
        check = self.repo.logs[number]
        ending = {"hung": "The job has exceeded the maximum execution time of 5m0s", "cancelled": "Canceled"}
        notes = [*check.annotations, (".github", 1, ending.get(check.state, "Process completed with exit code 1."))]
        return [
            {"path": path, "start_line": line, "annotation_level": "failure", "message": text}
            for path, line, text in notes
        ]

    def check_run(self, revision, each):
        origin = {"app": {"slug": each.app}, "check_suite": {"id": self.suite(revision, each)}, "head_sha": revision}
        return self.result(each) | origin | {"output": {"title": each.text}}

    def job(self, each):
        duration = timedelta(seconds=300 if each.state == "hung" else 5)
        return self.result(each) | {"started_at": each.at - duration, "steps": [{"name": "Test"}]}

    def result(self, each):
        is_done = each.state != "pending"
        return {
            "id": each.id,
            "name": each.name,
            "html_url": None,
            "status": "completed" if is_done else "queued",
            "completed_at": each.at if is_done else None,
            "conclusion": {"failed": "failure", "passed": "success", "pending": None}.get(each.state, "cancelled"),
        }


class Gitea(GitHub):
    REJECTED = "REQUEST_CHANGES"
    STATUS = "status"
    LOCKED = "is_locked"

    def routes(self):
        items = self.repo.items
        shared = {
            path: handler
            for path, handler in super().routes().items()
            if not re.search("events|check-|files|POST pulls.*comments", path)
        }
        return shared | {
            "GET pulls": lambda: self.page(map(self.pull_request, self.open_pulls())),
            r"GET issues/(\d+)/comments": lambda n: [self.comment(each) for each in items[n].comments],
            r"GET issues/(\d+)/timeline": lambda n: self.page(self.timeline(items[n])) or None,
            r"GET pulls/(\d+)/reviews/(\d+)/comments": lambda n, review: [
                self.comment(c)
                | {"path": c.path, "diff_hunk": HUNK}
                | {"position": max(ends(c.line)[1], 0), "original_position": max(-ends(c.line)[1], 0)}
                | {"resolver": self.user("ann") if c.resolved else None}
                for r in items[n].reviews
                for c in r.lines
                if r.id == review
            ],
            r"DELETE pulls/(\d+)/reviews/(\d+)": self.delete_review,
            r"GET pulls/(\d+)\.diff": lambda n: "".join(
                f"diff --git a/{old} b/{new}\n" + f"rename from {old}\nrename to {new}\n" * (old != new) + hunks
                for old, new, hunks in list_files(items[n])
            ),
            "GET actions/runs": lambda: {"workflow_runs": self.page(self.workflow_runs(self.query["head_sha"]))},
            r"GET actions/jobs/(\d+)/logs": lambda n: self.repo.logs[n].log,
            r"POST pulls/comments/(\d+)/resolve": self.resolve,
        }

    def resolve(self, first):
        if self.repo.forge.version < "1.26":
            return 404, {}
        for item in self.repo.items.values():
            resolve(item, first)
        return 204, ""

    def git_commit(self, commit):
        return {"committer": self.user("ann"), "commit": super().git_commit(commit)}

    def job(self, each):
        return super().job(each) | {"html_url": self.repo.forge.origin + self.job_page(each)}

    def post_review(self, number):
        """Any path and any number is accepted."""
        item, comments = self.repo.items[number], self.body["comments"]
        lines = [(each["path"], each.get("new_position") or -each["old_position"], each["body"]) for each in comments]
        if item.refuses_lines:  # The comments before the bad one stay in a pending review.
            self.repo.review(item, "", lines[:1], by="oah", state="pending")
            return 500, {}
        for pending in list_pending(item):
            pending.state = "comment"
        return self.submit_review(item, lines)

    def delete_review(self, number, review):
        item = self.repo.items[number]
        item.reviews = [each for each in item.reviews if each.id != review]
        return 204, ""

    def item(self, item):
        assets = [{"name": name, "uuid": link[-36:]} for name, link in item.assets]
        return super().item(item) | {"assets": assets, "ref": "" if item.branch else item.base or ""}

    def timeline(self, item):
        events = [self.event(each) for each in item.events if each.kind not in ("edit", "dismiss", "assign")]
        assigned = {"type": "assignees", "assignee": self.user("oah"), "removed_assignee": False}
        events += [self.event(each) | assigned for each in assignments(item)]
        events += [self.comment(each) | {"type": "comment"} for each in item.comments]
        if at := self.repo.push_times.get(item.head):
            events.append({"id": 0, "type": "pull_push", "user": self.user(item.by), "created_at": at})
        return sorted(events, key=lambda each: each["id"])

    def branch(self, item):
        """A merge deletes the branch."""
        return {"ref": f"refs/pull/{item.number}/head" if item.state == "merged" else item.branch, "label": item.branch}

    def user(self, login):
        return {"id": -2 if login == "robot" else USERS[login], "login": login}

    def permission(self, login):
        return super().permission(login) if self.repo.rights == "admin" else (403, {"message": "only admins"})

    def event(self, each):
        return self.comment(SimpleNamespace(**vars(each), text="1" if each.kind == "add" else "")) | {
            "type": "label",
            "label": {"name": "oah"},
        }

    def review(self, each):
        fields = {"state": self.review_state(each), "dismissed": each.dismissed, "comments_count": len(each.lines)}
        fields["official"] = each.by in self.repo.writers and each.state in ("changes", "approved")
        return super().review(each) | {"submitted_at": each.at, **fields}


class GitLab(Api):
    """Follows these files of GitLab's source, below `app/`.

    - Threads: `services/notes/create_service.rb`. The first reply to a plain note saves that note again as a thread,
      which moves its `updated_at`.
    - Reactions: `models/award_emoji.rb`. Saving one moves its note's `updated_at`.
    - Reviews: `controllers/projects/merge_requests/drafts_controller.rb`. A review's summary is a plain note after
      those on the diff. `services/merge_requests/update_reviewer_state_service.rb` then adds a system note.
    - Confidential issues: `policies/issue_policy.rb`. Only the issue is hidden. The project's visibility alone decides
      who reads its branches and merge requests.
    """

    def routes(self):
        items, item = self.repo.items, r"(?:issues|merge_requests)/(\d+)"
        return self.shared_routes() | {
            "GET ": lambda: {
                "id": self.repo.id,
                "default_branch": "main",
                "issues_enabled": True,
                "visibility": self.repo.visibility or ("public" if self.repo.is_public else "private"),
            },
            "GET (issues|merge_requests)": lambda name: self.page(
                self.item(each, asks=self.query.get("with_merge_status_recheck") == "true")
                for each in (self.open_pulls() if "state" in self.query else self.changed("updated_after"))
                if bool(each.branch) == (name != "issues")
            ),
            "GET pipelines": lambda: [
                {"id": check.id, "sha": commit, "status": check.state, "updated_at": check.at}
                for commit in self.repo.checks
                for check in self.checks(commit)
            ],
            f"GET {item}": lambda n: self.item(items[n]),
            f"GET {item}/discussions": lambda n: self.readable(items[n], self.page(self.discussions(items[n]))),
            f"GET {item}/notes": lambda n: self.readable(items[n], self.page(self.notes(items[n]))),
            f"GET {item}/diffs": self.diffs,
            f"GET {item}/versions": lambda _: self.page(
                {"head_commit_sha": head, "created_at": at} for head, at in self.repo.push_times.items()
            ),
            f"GET {item}/draft_notes": lambda n: items[n].drafts,
            f"POST {item}/draft_notes": self.add_draft,
            rf"DELETE {item}/draft_notes/(\d+)": self.delete_draft,
            f"POST {item}/draft_notes/bulk_publish": self.publish_drafts,
            rf"POST {item}/discussions/(\d+)/notes": self.post_reply,
            rf"PUT {item}/discussions/(\d+)": lambda n, first: resolve(items[n], first),
            f"GET {item}/resource_milestone_events": lambda n: [
                {"created_at": each.at} for each in items[n].events if each.kind == "milestone"
            ],
            f"POST {item}/notes": self.post,
            rf"PUT {item}/notes/(\d+)": lambda _, note: self.patch(note),
            f"GET {item}/resource_label_events": lambda n: self.page(
                {"id": e.id, "action": e.kind, "user": self.user(e.by), "created_at": e.at, "label": {"name": "oah"}}
                for e in labellings(items[n])
            ),
            r"GET members/all/(\d+)": self.member,
            r"GET repository/commits/([^/]+)": lambda r: {
                "id": r,
                "committed_date": self.repo.commit_times.get(r),
                "last_pipeline": next(iter(self.pipelines(r)), None),
            },
            r"GET pipelines/(\d+)/bridges": lambda n: (
                [{"name": "child", "allow_failure": False, "downstream_pipeline": {"id": n + 1000}}] if n < 1000 else []
            ),
            r"GET pipelines/(\d+)/jobs": lambda n: [
                self.status(each) for each in self.checks(self.revision(n - 1000)) if each.in_child
            ],
            r"GET repository/commits/([^/]+)/statuses": lambda r: self.page(
                self.status(each) for each in self.checks(r) if not each.in_child
            ),
            r"GET jobs/(\d+)/trace": lambda n: self.repo.logs[n].log or (404, {}),
        }

    def user(self, login):
        return {"id": USERS[login], "username": login}

    def add_draft(self, number):
        """A position needs both paths, and exactly the numbers that its line has."""
        item, position = self.repo.items[number], self.body.get("position")
        place = position and tuple(map(position.get, ("old_path", "new_path", "old_line", "new_line")))
        if position and (item.refuses_lines or place not in list_places(item) or position["head_sha"] != item.head):
            return 400, {}
        item.drafts.append({"id": next(self.repo.forge.ids), **self.body})
        return 201, {}

    def diffs(self, number):
        """GitLab 17.9 fails on pages of more than 30 files."""
        files = [{"old_path": old, "new_path": new, "diff": d} for old, new, d in list_files(self.repo.items[number])]
        return (500, {}) if int(self.query["per_page"]) > 30 else self.page(files)

    def delete_draft(self, number, draft_id):
        item = self.repo.items[number]
        item.drafts = [each for each in item.drafts if each["id"] != draft_id]
        return 204, ""

    def publish_drafts(self, number):
        item = self.repo.items[number]
        summary = "".join(each["note"] for each in item.drafts if "position" not in each)
        placed = [(each["position"], each["note"]) for each in item.drafts if "position" in each]
        lines = [(at["new_path"], at.get("new_line") or -at["old_line"], text) for at, text in placed]
        self.repo.review(item, summary, lines, by="oah", state="comment")
        item.drafts = []
        return 204, ""

    def member(self, user_id):
        level = 20 if user_id == USERS["oah"] and self.repo.rights == "read" else 30
        return {USERS[each]: {"access_level": level, "state": "active"} for each in self.repo.writers}[user_id]

    def item(self, item, asks=True):
        conflicts = self.repo.read_conflicts(item, asks)
        return {
            "iid": item.number,
            "title": item.title,
            "description": item.body,
            "author": self.user(item.by),
            "state": "opened" if item.state == "open" else item.state,
            "web_url": item.url,
            "sha": item.head,
            "diff_refs": {"head_sha": item.head, "base_sha": BASE_COMMIT},
            "draft": item.draft,
            "confidential": item.confidential,
            "created_at": item.created,
            "updated_at": item.updated,
            "labels": ["oah"] if item.labelled else [],
            "assignees": [self.user("oah")] * item.assigned,
            "reviewers": [self.user(each) for each in item.reviewers],
            "discussion_locked": item.locked,
            "source_branch": item.branch,
            "target_branch": item.base or "main",
            "has_conflicts": bool(conflicts),
            "source_project_id": self.repo.id + item.fork,
            "target_project_id": self.repo.id,
            "merge_status": {None: "checking", True: "cannot_be_merged", False: "can_be_merged"}[conflicts],
        }

    def discussions(self, item):
        parents = {each.id: each.parent for each in (*item.comments, *line_comments(item))}
        groups = {}
        for note in self.notes(item):
            groups.setdefault(parents.get(note["id"]) or note["id"], []).append(note)
        return [{"id": str(first), "notes": notes} for first, notes in groups.items()]

    def readable(self, item, entries):
        hidden = {each.id for each in item.comments if each.hidden}
        return [each for each in entries if int(each["id"]) not in hidden]

    def notes(self, item):
        def note(each, text, **more):
            return {
                "id": each.id,
                "author": self.user(each.by),
                "body": text,
                "created_at": each.at,
                "updated_at": max(filter(None, (each.at, each.edited, vars(each).get("touched")))),
                "system": False,
            } | more

        reviews = [each for each in item.reviews if each.state != "pending"]
        yield from (note(each, each.text) for each in (*item.comments, *reviews) if each.text)
        for each in (each for each in reviews if each.by != "oah"):  # OAH's request names no state.
            yield note(each, REVIEW_NOTES[each.state], system=True, id=each.system_note)
        yield from (note(e, "changed the description", system=True) for e in item.events if e.kind == "edit")
        yield from (note(each, "assigned to @oah", system=True) for each in assignments(item))
        for each in (line for review in reviews for line in review.lines):
            start, line = ends(each.line)
            side = "old_line" if line < 0 else "new_line"
            position = {"new_path": each.path, side: abs(line), "line_range": {"start": {side: start or abs(line)}}}
            yield note(each, each.text, position=position, resolved=each.resolved)

    def status(self, each):
        state = "success" if each.state == "passed" else each.state
        fields = {"description": each.text, "target_url": None, "finished_at": each.at}
        return {"id": each.id, "name": each.name, "status": state, **fields}


@contextlib.contextmanager
def serve(forge):
    """Serve the forge on loopback."""

    class Handler(BaseHTTPRequestHandler):
        def answer(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null")
            status, headers, content = forge.answer(self.command, self.path, self.headers, body)
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = do_PATCH = do_PUT = do_DELETE = answer

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        forge.origin = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield forge
        finally:
            server.shutdown()


def in_process(forge, monkeypatch):
    """Replace the client's sockets with calls, for tests with thousands of requests."""

    def handle(transport, request):
        if request.url.port != urlsplit(forge.origin).port:
            return send(transport, request)
        headers = {name.title(): value for name, value in request.headers.items()}
        body = json.loads(request.content or "null")
        status, sent, content = forge.answer(request.method, str(request.url), headers, body)
        return httpx.Response(status, headers=sent, content=content)

    send = httpx.HTTPTransport.handle_request
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", handle)
    return forge


def connect(repo, token=TOKEN, app_id=None):
    """Open a repository's project on the forge's clock."""
    return open_projects(repo.forge).connect(parse_git_url(repo.url), token, app_id)


def open_projects(forge):
    clock = forge.clock
    return HttpProjects(ForgeClient(clock.monotonic), sign=lambda *_: b"signed", now=lambda: clock.now().timestamp())
