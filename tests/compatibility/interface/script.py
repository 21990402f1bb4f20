"""A user's program for release 0.12.0, written from its manual.

`GIT_URL` names a private repository on a forge, and `GIT_TOKEN` may push to it.
"""

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path

from oah.client import Client, KeyedSession
from oah.errors import Conflict

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
unique = uuid.uuid4().hex


def oah(*arguments, stdin="", status=0):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    assert done.returncode == status, done
    return done.stdout


def finish(run):
    return client.wait(run["id"], timeout=120)


def output(session, script):
    return client.execute(script, session=session, timeout=120, check=True)["output"].split()


# A session keeps its shell, a repeated submit returns the first run, and a closed session takes no run.
session = oah("session", "create", "--agent", "shell").strip()
assert oah("run", "submit", session, "-", "--wait", stdin="x=1; echo piped") == "piped\n"
assert output(session, "echo $x") == ["1"]
oah("run", "submit", session, "false", "--wait", status=1)
assert len({client.submit(session, "true", idempotency_key=unique)["id"] for _ in range(2)}) == 1
assert len(json.loads(oah("run", "list", "--session", session, "--json"))["items"]) == 4
delayed = client.submit(session, "true", delay=600)["id"]
assert client.cancel(delayed, only_if={"status": ["running"]})["result"] == "skipped"
client.cancel(delayed)
assert delayed in [each["id"] for each in client.runs(ended_since="10m")]
output(session, "true")
client.close_session(session)
try:
    client.submit(session, "true")
except Conflict as error:
    code = error.code
assert code == "session_closed"

# A secret reaches the agent and is masked. A fork starts from a run's files.
oah("secret", "set", "TOKEN", stdin="first-value\n")
session = oah("session", "create", "--agent", "shell", "--secret", "KEY=TOKEN").strip()
assert output(session, "echo $KEY; echo $KEY | tr a-z A-Z") == ["***********", "FIRST-VALUE"]
first = finish(client.submit(session, "echo one > note"))
output(session, "echo two > note")
oah("session", "download", oah("session", "fork", session, "--run", first["id"]).strip(), "note", "downloaded")
assert Path("downloaded").read_text() == "one\n"

# A key's conversation spans a rewind, and its schedule follows it. Runs name the person for whom they were submitted.
key = f"ticket-{unique}"
person = client.acting_for("dev@example.test")
first = person.execute("echo first > log", session=KeyedSession(key, "shell"))
assert client.run(first["id"])["actor"].endswith(":dev@example.test")
oah("schedule", "create", f"reminder-{unique}", "@yearly", "cat log", "--session-key", key, "--agent", "shell")
failed = person.execute("echo dropped >> log; false", session=KeyedSession(key, "shell"))
rewound = client.fork_session(failed["session_id"], rewind=True)
fired = client.wait(client.trigger_schedule(f"reminder-{unique}")["run_id"], timeout=120)
assert (fired["session_id"], client.output(fired["id"]).split()) == (rewound["id"], ["first"])
assert "echo first > log" in oah("session", "show", first["session_id"], "--conversation")
assert client.erase(key=key)["schedules"] == [f"reminder-{unique}"]

# A directory goes to a session and back with its executable bits and empty directories.
Path("project/empty").mkdir(parents=True)
Path("project/run").write_text("#!/bin/sh\necho ran\n")
Path("project/run").chmod(0o755)
session = client.create_session("shell")["id"]
oah("session", "upload", session, "project")
assert output(session, "project/run") == ["ran"]
oah("session", "download", session, "project", "returned")
assert os.access("returned/run", os.X_OK) and Path("returned/empty").is_dir()

# A confirmed requeue acts only on the runs that its dry run has listed.
listed = finish(client.submit(session, "test -e fixed", recovery={"strategy": "requeue_safe"}))
selection = {"session": session}
preview = client.requeue_many(filter=selection, dry_run=True)
later = finish(client.submit(session, "touch fixed; false"))
job = client.requeue_many(filter=selection, dry_run_id=preview["dry_run_id"])
client.wait_job(job["job"]["id"], timeout=120)
assert (finish(listed)["status"], finish(later)["attempt"]) == ("completed", 1)

# Each person can have a budget.
budget = json.loads(oah("workspace", "budget", "default", "--per-person", "--max-cost", "20", "--json"))
assert budget["person_budget"]["max_cost_usd"] == 20

# A repository's session opens one pull request. A publication can name the diff that was read.
oah("secret", "set", "GIT_TOKEN", stdin=os.environ["GIT_TOKEN"])
commands = ("--setup", "echo ready > installed", "--check", "test -s installed && test ! -e broken")
oah("repo", "add", "shop", os.environ["GIT_URL"], "--secret", "GIT_TOKEN", *commands)
assert oah("exec", "--agent", "shell", "--repo", "shop", "--pr", "echo 1 > one; cat installed") == "ready\n"
[opened] = client.runs(limit=1)
session, link = opened["session_id"], opened["publication"]["pull_request_url"]
assert finish(client.submit(session, "touch broken", publish={}))["error"]["code"] == "check_failed"
read = finish(client.submit(session, "rm broken; echo 2 > two"))["session_diff"]["id"]
latest = finish(client.submit(session, "echo 3 > three"))["session_diff"]["id"]
assert finish(client.publish(session, require_diff=read))["error"]["code"] == "publish_changed"
updated = finish(client.publish(session, pull_request=True, require_diff=latest))["publication"]
assert updated["pull_request_url"] == link, updated

# Work that was not pushed can be dropped.
output(session, "echo 4 > four")
oah("session", "discard", session, "--unpublished")

# The session's change can be applied to a person's own clone.
authenticated = os.environ["GIT_URL"].replace("//", f"//token:{os.environ['GIT_TOKEN']}@")
subprocess.run(["git", "clone", "-q", authenticated, "clone"], check=True)
os.chdir("clone")
oah("session", "apply", session, "--dry-run")
assert not Path("one").exists()
oah("session", "apply", session)
assert sorted(each.name for each in Path().iterdir()) == [".git", "README", "one", "three", "two"]
