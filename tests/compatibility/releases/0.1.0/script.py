"""A user's program for release 0.1.0. It uses the SDK, the command line and shell sessions."""

import json
import os
import subprocess
import sys
import uuid

from oah.client import Client
from oah.errors import Conflict

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])


def oah(*arguments, stdin=""):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    return subprocess.run(command, input=stdin, capture_output=True, text=True)


def last_result(*scripts, agent="shell"):
    session = client.create_session(agent)["id"]
    run = [client.submit(session, script)["id"] for script in scripts][-1]
    return client.wait(run, timeout=60)["status"], client.output(run).strip()


assert last_result("x=1; f() { echo $x$PWD; }; cd /usr", "f") == ("completed", "1/usr")
assert last_result("(exit 3)", "echo $?") == ("completed", "3")
assert last_result("set -u", 'echo "remove /build/$NOPE"')[0] == "failed"
assert last_result("set -e", "false; echo went-on") == ("failed", "")
assert last_result("set -o pipefail", "false | cat")[0] == "failed"
assert last_result("exec 2>err.log", "echo x >&2", "grep -c x err.log") == ("completed", "1")
assert last_result("trap 'echo trapped' ERR", "false; true") == ("completed", "trapped")
assert last_result("echo x > ~/a", "ln ~/a b && cat b") == ("completed", "x")
assert last_result("import os; open('a', 'w').close(); os.rename('a', os.path.expanduser('~/a'))", agent="python") == (
    "completed",
    "",
)
assert last_result("x = 20", "x + 22", agent="python") == ("completed", "42")
assert last_result('["echo", "a  b"]', agent="exec") == ("completed", "a  b")

session = oah("session", "create", "--agent", "shell").stdout.strip()
done = oah("run", "submit", session, "-", "--wait", stdin="echo piped")
assert (done.returncode, done.stdout) == (0, "piped\n"), done
assert oah("run", "submit", session, "false", "--wait").returncode == 1
key = uuid.uuid4().hex
assert len({client.submit(session, "true", idempotency_key=key)["id"] for _ in range(2)}) == 1
assert len(json.loads(oah("run", "list", "--session", session, "--json").stdout)["items"]) == 3
client.close_session(session)
try:
    client.submit(session, "true")
except Conflict as error:
    code = error.code
assert code == "session_closed"
