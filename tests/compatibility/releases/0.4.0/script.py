"""A user's program for release 0.4.0. It uses a bound secret, a sleeping run, pull request options and a watch.

`GIT_URL` names a private repository on Gitea, and `GIT_TOKEN` may push to it. The agent `continuing` runs a JSON list
of commands, and asks before those that start with `ASK`.
"""

import json
import os
import subprocess
import sys
import time

import httpx

from oah.client import Client
from oah.errors import InvalidRequest

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
token = os.environ["GIT_TOKEN"]
origin, owner, name = os.environ["GIT_URL"].removesuffix(".git").rsplit("/", 2)
forge = httpx.Client(base_url=f"{origin}/api/v1/repos/{owner}/{name}", headers={"Authorization": f"token {token}"})


def oah(*arguments, stdin=""):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


def output(session, script, **options):
    return client.execute(script, session=session, timeout=120, check=True, **options)["output"].strip()


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


# A script holds only a placeholder for a bound secret. The proxy sends the value to the secret's origin.
oah("secret", "set", "BOUND", "--origin", origin, stdin=token)
assert {secret["name"]: secret["origin"] for secret in client.secrets()}["BOUND"] == origin
session = client.create_session("shell", env={"KEY": {"secret": "BOUND"}})["id"]
assert output(session, "echo $KEY | rev") not in ("", token[::-1])
user = output(session, 'curl -s -H "Authorization: Bearer $KEY" "$OAH_PROXY_URL/api/v1/user"')
assert json.loads(user)["login"] == owner

# A run that waits for an approval falls asleep. One answer wakes it, and it continues its turn.
session = client.create_session("continuing")["id"]
run = client.submit(session, json.dumps(["echo before >> log", "ASK echo approved >> log"]))["id"]
wait_until(lambda: (client.run(run)["wait_reason"] or {}).get("asleep"))
assert client.run(run)["status"] == "waiting_tool"
client.send_input(run, "yes")
assert client.wait(run, timeout=120)["status"] == "completed"
assert client.attempts(run)[-1]["continued_from"]["attempt"] == 1
assert client.download_file(session, "log") == b"before\napproved\n"

# A limit that OAH cannot enforce for an agent is refused.
try:
    code = client.wait(client.submit(session, "[]", max_tokens=1000)["id"], timeout=120)["error"]["code"]
except InvalidRequest as error:
    code = error.code
assert code == "limit_unenforceable", code

# A session names its branch and its pull request's texts. Another session continues that pull request.
client.set_secret("GIT_TOKEN", token)
author = ("--author", "Release Bot <bot@example.test>")
oah("repo", "add", name, os.environ["GIT_URL"], "--secret", "GIT_TOKEN", *author, "--check", "test -e one")
on_repository = ("exec", "--agent", "shell", "--repo", name, "--pr")
oah(*on_repository, "--branch", "prices", "--pr-title", "Set prices", "--pr-body", "In cents.", "echo 1 > one")
assert oah(*on_repository, "--continue-pr", "1", "cat one; echo 2 > two") == "1\n"
[pull_request] = forge.get("/pulls", timeout=120).json()
assert (pull_request["title"], pull_request["head"]["ref"]) == ("Set prices", "prices")
assert "In cents." in pull_request["body"]
commits = forge.get("/commits?sha=prices", timeout=120).json()
assert [commit["commit"]["author"]["name"] for commit in commits[:-1]] == ["Release Bot"] * 2

# The leader polls a watched repository until the watch is removed.
watch = client.watch_repository(name, session={"agent": "continuing"}, users=[owner])
assert (watch["repository"], watch["users"], watch["webhook_path"]) == (name, [owner], None)
wait_until(lambda: client.watches()[0]["polled_at"])
assert [(each["session"], each["error"]) for each in client.watches()] == [({"agent": "continuing"}, None)]
client.unwatch_repository(name)
assert client.watches() == []
