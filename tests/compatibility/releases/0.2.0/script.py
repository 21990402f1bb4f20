"""A user's program for release 0.2.0. It uses the SDK, the command line and shell sessions."""

import os
import subprocess
import sys
from pathlib import Path

from oah.client import Client

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])


def oah(*arguments, stdin=""):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    return subprocess.run(command, input=stdin, capture_output=True, text=True)


session = client.create_session("shell")["id"]
for script in ("set -euo pipefail; trap 'echo trapped' ERR; exec 2>log; true", "false; echo a$NOPE >&2; false | cat"):
    run = client.wait(client.submit(session, script)["id"], timeout=60)
assert (run["status"], client.output(run["id"])) == ("completed", "a\n")

subprocess.run(["git", "init", "-q"], check=True)
done = oah("exec", "--agent", "shell", "echo new > a.txt; echo reply", stdin="unused input\n")
assert (done.returncode, done.stdout, Path("a.txt").read_text()) == (0, "reply\n", "new\n"), done
assert "1 file changed" in done.stderr, done
[run] = client.runs(limit=1)
assert "+new" in oah("run", "diff", run["id"]).stdout
assert oah("exec", "--agent", "exec", "#!/bin/bash\necho {1..3}").stdout == "1 2 3\n"
assert oah("exec", "--agent", "shell", "false").returncode == 1

done = oah("run", "submit", session, "echo hi", "--wait")
assert done.stdout == "hi\n" and "run_" in done.stderr, done
