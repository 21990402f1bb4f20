"""A user's program for release 0.3.0. It uses secrets, snapshots, forks and a repository.

`GIT_URL` names a private repository on a forge, and `GIT_TOKEN` may push to it.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from oah.client import Client
from oah.errors import Conflict

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])


def oah(*arguments, stdin="", status=0):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    assert done.returncode == status, done
    return done.stdout


def finish(session, script, **options):
    return client.wait(client.submit(session, script, **options)["id"], timeout=120)


def output(session, script):
    run = finish(session, script)
    assert run["status"] == "completed", run
    return client.output(run["id"]).split()


# A secret reaches the agent, is masked in results, and can be replaced or deleted while its session is open.
oah("secret", "set", "TOKEN", stdin="first-value\n")
session = oah("session", "create", "--agent", "shell", "--secret", "KEY=TOKEN").strip()
assert output(session, "echo $KEY; echo $KEY | tr a-z A-Z") == ["***********", "FIRST-VALUE"]
client.set_secret("TOKEN", "second-value")
assert output(session, "echo $KEY | tr a-z A-Z") == ["SECOND-VALUE"]
listed = oah("secret", "list", "--json")
assert "TOKEN" in [secret["name"] for secret in json.loads(listed)["items"]] and "second-value" not in listed
client.delete_secret("TOKEN")
assert finish(session, "true")["error"]["code"] == "secret_missing"

# Each run leaves a snapshot of the home and the working directory. A fork starts from any of them.
session = client.create_session("shell")["id"]
first = finish(session, "echo one > note; echo home > ~/kept; ln note ~/linked")
assert (first["status"], first["file_warnings"]) == ("completed", [])
assert output(session, "echo two > note") == []
latest = client.fork_session(session, idempotency_key=session)["id"]
assert client.fork_session(session, idempotency_key=session)["id"] == latest
earlier = oah("session", "fork", session, "--run", first["id"]).strip()
oah("session", "download", earlier, "note", "downloaded")
assert Path("downloaded").read_text() == "one\n"
assert output(earlier, "cat note ~/kept") == ["one", "home"]
assert output(latest, "cat note; echo three > note") == ["two"]
assert output(session, "cat note") == ["two"]
try:
    client.fork_session(client.create_session("shell", cwd=os.getcwd())["id"])
except Conflict as error:
    code = error.code
assert code == "fork_unsupported"

# A session on a stored repository opens one pull request and updates it. Work that fails the check is not pushed.
oah("secret", "set", "GIT_TOKEN", stdin=os.environ["GIT_TOKEN"])
commands = ("--setup", "echo ready > installed", "--check", "test -s installed && test ! -e broken")
oah("repo", "add", "shop", os.environ["GIT_URL"], "--secret", "GIT_TOKEN", *commands)
assert [repository["name"] for repository in client.repositories()] == ["shop"]
assert oah("exec", "--agent", "shell", "--repo", "shop", "--pr", "echo 1 > one; cat installed") == "ready\n"
[opened] = client.runs(limit=1)
session, link = opened["session_id"], opened["publication"]["pull_request_url"]
assert link and opened["publication"]["branch"] == f"oah/{session}" and opened["check"]["status"] == "passed", opened
failed = finish(session, "touch broken", publish={"pull_request": True})
assert (failed["error"]["code"], failed["publication"]) == ("check_failed", None), failed
assert output(session, "rm broken; echo 2 > two") == []
updated = client.wait(client.publish(session, pull_request=True, title="Add two")["id"], timeout=120)["publication"]
assert updated["pull_request_url"] == link and updated["commit"] != opened["publication"]["commit"], updated
assert client.session_diff(session).decode() == oah("session", "diff", session)

# The session's change can be applied to a person's own clone.
authenticated = os.environ["GIT_URL"].replace("//", f"//token:{os.environ['GIT_TOKEN']}@")
subprocess.run(["git", "clone", "-q", authenticated, "clone"], check=True)
os.chdir("clone")
oah("session", "apply", session)
assert (Path("one").read_text(), Path("two").read_text(), Path("installed").exists()) == ("1\n", "2\n", False)
