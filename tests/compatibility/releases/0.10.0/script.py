"""A user's program for release 0.10.0. It reads a key's runs across a rewind, and erases them."""

import os
import subprocess
import sys
import time
import uuid

from oah.client import Client, KeyedSession

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
key = f"ticket-{uuid.uuid4()}"


def oah(*arguments):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


def say(text, title):
    return client.execute(text, session=KeyedSession(key, "shell", update=True, title=title))


# A request with `update` sets a new title.
first = say("echo first > log", "New ticket")
failed = say("echo dropped >> log; false", "Late order")
assert client.session(first["session_id"])["title"] == "Late order"

# A key's runs span a rewind, which returns a new session.
rewound = client.fork_session(failed["session_id"], rewind=True)
last = say("cat log", "Late order")
assert (rewound["id"] != first["session_id"], last["session_id"], last["output"].split()) == (
    True,
    rewound["id"],
    ["first"],
)
assert {first["id"], last["id"]} <= {each["id"] for each in client.runs(key=key)}
assert last["id"] in oah("run", "list", "--session-key", key, "--json")

# A cancel skips a run that no longer matches.
delayed = client.submit(rewound["id"], "true", delay=600)["id"]
assert client.cancel(delayed, only_if={"status": ["running"]})["result"] == "skipped"
client.cancel(delayed)

# Erasing by ID erases that session alone, and erasing by key the rest.
for target, left in (({"session_id": rewound["id"]}, [first["session_id"]]), ({"key": key}, [])):
    client.erase(**target)
    deadline = time.monotonic() + 60
    while (
        found := [each["id"] for each in client.sessions() if each["id"] in (first["session_id"], rewound["id"])]
    ) != left:
        assert time.monotonic() < deadline, found
