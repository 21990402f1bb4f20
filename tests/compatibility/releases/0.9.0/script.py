"""A user's program for release 0.9.0. It updates and rewinds a keyed conversation, and cancels runs by a filter."""

import os
import subprocess
import sys
import uuid

from oah.client import Client, KeyedSession

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
key = f"ticket-{uuid.uuid4()}"


def oah(*arguments):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    assert done.returncode == 0, done
    return done.stdout


def say(text, stage):
    return client.execute(text, session=KeyedSession(key, "shell", update=True, env={"STAGE": stage}))


# A request's settings apply from its run onwards.
first = say("echo $STAGE >> log", "one")
second = say("echo $STAGE >> log; cat log", "two")
assert (second["session_id"], second["output"].split()) == (first["session_id"], ["one", "two"])
assert oah("run", "submit", "--by-key", key, "echo $STAGE", "--agent", "shell", "--wait").strip() == "two"

# A rewind drops the failed turn, and moves the key to a new session.
failed = say("echo dropped >> log; false", "two")
rewound = client.fork_session(failed["session_id"], rewind=True)
assert client.session(first["session_id"])["state"] == "closed"
assert [each["id"] for each in client.sessions(key=key)] == [rewound["id"]]
third = say("cat log", "two")
assert (third["session_id"], third["output"].split()) == (rewound["id"], ["one", "two"])
assert len(list(client.runs(session=first["session_id"]))) == 4

# A filter cancels the queued runs.
delayed = [client.submit(rewound["id"], "true", delay=600)["id"] for _ in range(2)]
client.cancel_many(filter={"session": rewound["id"], "status": ["queued"]})
assert [client.wait(each, timeout=60)["status"] for each in delayed] == ["cancelled"] * 2

assert all(each["severity"] in ("warning", "error") for each in client.problems())
