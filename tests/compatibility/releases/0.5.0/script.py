"""A user's program for release 0.5.0. It uses actors, a worker's protections, requeue starts and watch options.

`GIT_URL` names a private repository on Gitea, and `GIT_TOKEN` may push to it.
"""

import json
import os
import subprocess
import sys

from oah.client import Client
from oah.errors import InvalidRequest

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
name = os.environ["GIT_URL"].removesuffix(".git").rpartition("/")[2]


def oah(*arguments):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


def output(run):
    assert client.wait(run, timeout=120)["status"] == "completed"
    return client.output(run).strip()


# Sessions, runs and usage name their actor.
session = client.create_session("shell")
actor = session["actor"]
assert actor.startswith("key:")
first = client.submit(session["id"], "echo one > note; cat note")["id"]
assert output(first) == "one"
assert client.run(first)["actor"] == actor
assert session["id"] in [each["id"] for each in client.sessions(actor="me")]
assert list(client.sessions(actor="person:nobody@example.test")) == []
assert first in oah("run", "list", "--actor", "me", "--json")
assert isinstance(json.loads(oah("usage", "--by", "actor", "--json")), dict | list)

# A requeue says which files it uses, and can repeat a run on its original files in a fork.
failing = client.submit(session["id"], "cat note; echo two > note; false")["id"]
assert client.wait(failing, timeout=120)["status"] == "failed"
receipt = client.requeue(failing, start="original")
assert receipt["session_id"] != session["id"] and receipt["files"]
assert client.wait(receipt["id"], timeout=120)["status"] == "failed"
assert client.output(receipt["id"]).strip() == "one"
assert client.download_file(session["id"], "note") == b"two\n"

# Invalid input is refused with its error code.
try:
    code = client.create_session("shell", labels={"a": 1})["id"]
except InvalidRequest as error:
    code = error.code
assert code == "invalid_request", code

# Workers report what they can enforce.
assert all(worker["protection"] is not None for worker in client.workers())

# A repository chooses its pool, and a watch has run limits and approvals.
client.set_secret("GIT_TOKEN", os.environ["GIT_TOKEN"])
oah("repo", "add", name, os.environ["GIT_URL"], "--secret", "GIT_TOKEN", "--pool", "default", "--check", "test -e one")
assert oah("exec", "--agent", "shell", "--repo", name, "--pr", "echo 1 > one; cat README") == "shop\n"
watch = client.watch_repository(name, session={"agent": "continuing"}, run={"timeout_seconds": 600}, approvals=True)
assert (watch["run"], watch["approvals"]) == ({"timeout_seconds": 600}, True)
client.unwatch_repository(name)
