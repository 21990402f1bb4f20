"""Sessions of one watched repository on Gitea, each with a file that OAH has kept back from a push."""

import re
from dataclasses import dataclass

from tests.support.harnesses.gitea_writer import Writer
from tests.support.waiting import eventually

PATIENT = {"within": 60, "every": 0.3}


@dataclass(frozen=True)
class Held:
    """The file `name` has its name as its text. `commit` is OAH's own commit, and `number` the issue."""

    name: str
    session: str
    number: int | None = None
    commit: str | None = None
    run: str | None = None


class HeldWork:
    """The fleet needs the profile `coder` of `task_agent`. Only `bot` may instruct it, so `ann` is an outsider."""

    def __init__(self, client, gitea):
        self.client, self.gitea, self.repo = client, gitea, gitea.create({"README": b"shop\n"})
        self._ann = Writer(gitea, self.repo)
        client.set_secret("GIT", gitea.token)
        client.set_repository("shop", self.repo.url, secret="GIT", hooks=True, sensitive_files=["task-sensitive-*"])
        client.watch_repository("shop", session={"agent": "coder", "env": {"GATE": "data:,"}}, users=["bot"])

    def hold_for_a_writer(self, name):
        number = self._ann.call("POST", "issues", title=name, body="An outsider's issue")["number"]
        run = self.wait(self.request(number, f"Write {name}"))
        assert run["error"]["code"] == "publish_held"
        commit = re.search(r"/oah push (\w{40})", self.read_comment(number, "/oah push "))[1]
        return Held(name, run["session_id"], number, commit)

    def hold_for_the_owner(self, name):
        """Leave a preview in the session of an open pull request."""
        number = self.gitea.call("POST", f"{self._ann.path}/issues", title=name, body="A writer's issue")["number"]
        session = self.wait(self.request(number, "Write task-first"))["session_id"]
        self.read_comment(number, "Pushed")
        self.run(session, f"Act on the following: Write {name}")
        return Held(name, session, number)

    def keep_after_a_conflict(self, name):
        session = self._create_session()
        self.run(session, "echo first > README", publish={})
        self.run(session, f"echo own > README; printf {name} > {name}")
        self.repo.push_as_person(f"oah/{session}", "README", "theirs\n")
        assert self.publish(session) == "publish_conflict"
        return self._read_kept_commit(name, session)

    def keep_after_a_cancel(self, name):
        """Cancel a publication while its pre-push hook runs. That hook blocks only once."""
        session, hook = self._create_session(), ".git/hooks/pre-push"
        script = f"#!/bin/sh\\nrm {hook}; touch .git/pushing; sleep 600\\n"
        self.run(session, f"mkdir -p .git/hooks; printf '{script}' > {hook}; chmod +x {hook}; printf {name} > {name}")
        run = self.client.publish(session)["id"]
        eventually(lambda: self._has_begun_push(session), **PATIENT)
        self.client.cancel(run)
        assert self.wait(run)["status"] == "cancelled"
        return self._read_kept_commit(name, session)

    def queue_with_a_named_diff(self, name):
        """The session stays paused."""
        session = self._create_session()
        diff = self.run(session, f"printf {name} > {name}")["session_diff"]["id"]
        self.client.pause_session(session)
        return Held(name, session, run=self.client.publish(session, require_diff=diff)["id"])

    def comment(self, number, text):
        self.gitea.call("POST", f"{self._ann.path}/issues/{number}/comments", body=f"/oah {text}")

    def read_comment(self, number, text):
        return self._ann.read(number, text)

    def request(self, number, text):
        """Comment as a writer, and return the ID of the run that the watch submits."""
        known = self._list_runs()
        self.comment(number, text)
        [run] = eventually(lambda: self._list_runs() - known, **PATIENT, description=f"a run for {text}")
        return run

    def run(self, session, prompt, **options):
        return self.client.execute(prompt, session=session, timeout=180, check=True, **options)

    def wait(self, run):
        return self.client.wait(run, timeout=180)

    def publish(self, session):
        """Return the error's code, if any."""
        return (self.wait(self.client.publish(session)["id"])["error"] or {}).get("code")

    def list_pushed(self, works):
        """Return the works whose file is in the history of any ref on the server."""
        self.repo.git("fetch", "-q", "origin", "+refs/*:refs/server/*")
        paths = self.repo.git("log", "--glob=refs/server", "--format=", "--name-only").split()
        return {each for each in works if each.name in paths}

    def is_on_its_branch(self, work):
        """Return whether the session's branch has the file, and any commit that OAH has kept."""
        if self.repo.changes(work.session).get(work.name) != work.name:
            return False
        return work.commit is None or work.commit in self.repo.git("rev-list", f"origin/oah/{work.session}")

    def _create_session(self):
        return self.client.create_session("shell", repository="shop")["id"]

    def _has_begun_push(self, session):
        return "pushing" in str(self.client.files(session, ".git"))

    def _list_runs(self):
        return {each["id"] for each in self.client.runs()}

    def _read_kept_commit(self, name, session):
        commit = self.client.output(self.run(session, f"git log --format=%H -- {name} | cat")["id"]).strip()
        assert re.fullmatch(r"\w{40}", commit)
        return Held(name, session, commit=commit)
