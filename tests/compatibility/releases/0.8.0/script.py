"""A user's program for release 0.8.0. It keeps a conversation by key, follows events, and selects failed runs."""

import json
import os
import subprocess
import sys
import uuid
import warnings

from oah.client import Client, KeyedSession

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
key = f"ticket-{uuid.uuid4()}"


def oah(*arguments):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


# A key names one session. Its settings apply only when it is created, and a later difference warns.
pieces = []
first = client.execute("echo $STAGE", session=KeyedSession(key, "shell", env={"STAGE": "one"}), on_text=pieces.append)
assert "".join(pieces).strip() == "one"
with warnings.catch_warnings(record=True) as caught:
    warnings.simplefilter("always")
    second = client.execute("echo $STAGE", session=KeyedSession(key, "shell", env={"STAGE": "two"}))
assert (second["session_id"], second["output"].strip()) == (first["session_id"], "one")
assert caught
assert oah("run", "submit", "--by-key", key, "echo $STAGE", "--agent", "shell", "--wait").strip() == "one"
assert [each["id"] for each in client.sessions(key=key)] == [first["session_id"]]
assert list(client.events(first["id"]))

# The same filters list and requeue.
failed = client.execute("test -e fixed || { touch fixed; false; }", session=first["session_id"])
assert failed["error"]["code"] == "exit_nonzero"
filters = ("--session", first["session_id"], "--pool", "default", "--status", "failed")
assert failed["id"] in oah("run", "list", *filters, "--json")
assert json.loads(oah("requeue", *filters, "--dry-run", "--json"))["causes"]

# Closing the session frees the key.
client.close_session(first["session_id"])
assert client.create_session("shell", key=key)["id"] != first["session_id"]
