"""A user's program for release 0.7.0. It previews, amends and publishes a change, and lists tasks and workers.

`GIT_URL` names a private repository on Gitea, and `GIT_TOKEN` may push to it.
"""

import json
import os
import subprocess
import sys

from oah.client import Client

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
url = os.environ["GIT_URL"]
name = url.removesuffix(".git").rpartition("/")[2]
change = f"note-{name}"


def oah(*arguments):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


client.set_secret("GIT_TOKEN", os.environ["GIT_TOKEN"])
oah("repo", "add", name, url, "--secret", "GIT_TOKEN", "--sensitive-file", "*.tf")

# A start publishes nothing, a repeat does nothing, and a later script builds on the first.
oah("change", "start", change, "echo one >> note", "--repo", name, "--agent", "shell", "--yes", "--wait")
assert [each["result"] for each in client.start_change(change, "echo one >> note")["items"]] == ["unchanged"]
oah("change", "start", change, "echo two >> note", "--yes", "--wait")
[row] = client.change(change)["items"]
assert (row["state"], row["pull_request"], row["diff"]["insertions"]) == ("ready", None, 2)
assert "+one\n+two\n" in oah("change", "diff", change)

client.publish_change(change, title="Add a note")
[row] = client.wait_change(change, timeout=120)["items"]
assert (row["state"], row["branch"]) == ("open", change)
assert json.loads(oah("session", "show", row["session_id"][-8:], "--json"))["id"] == row["session_id"]
oah("change", "close", change, "--yes")

# Without options, the list has every worker and its whole report.
[worker] = client.workers()
assert "shell" in worker["profiles"]
assert client.worker(worker["name"])["id"] == worker["id"]
