"""A user's program for release 0.6.0. It uses `oah-env.toml`, `oah apply`, `oah repo try` and usage by repository.

`GIT_URL` names a private repository on Gitea, and `GIT_TOKEN` may push to it.
"""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

from oah.client import Client

client = Client(os.environ["OAH_API_URL"], os.environ["OAH_API_KEY"])
url = os.environ["GIT_URL"]
name = url.removesuffix(".git").rpartition("/")[2]


def oah(*arguments, code=0):
    command = [sys.executable, "-c", "from oah.cli.main import main; main()", *arguments]
    done = subprocess.run(command, input="", capture_output=True, text=True)
    assert done.returncode == code, done
    return done.stdout


def git(*arguments):
    subprocess.run(["git", "-c", "user.name=Dev", "-c", "user.email=dev@example.test", *arguments], check=True)


# One file defines the repositories, and single options can be changed.
client.set_secret("GIT_TOKEN", os.environ["GIT_TOKEN"])
Path("repositories.toml").write_text(f'[defaults]\nsecret = "GIT_TOKEN"\n[repositories.{name}]\nurl = "{url}"\n')
oah("apply", "repositories.toml", "--dry-run")
oah("apply", "repositories.toml")
oah("repo", "set", name, "--env", "REGION=north")
exported = tomllib.loads(oah("repo", "export"))
assert (exported.get("defaults", {}) | exported["repositories"][name])["env"] == {"REGION": "north"}

# The entries of a list share one shell, and a construct may span them.
git("clone", "-q", url.replace("//", f"//bot:{os.environ['GIT_TOKEN']}@"), "clone")
Path("clone/oah-env.toml").write_text("""
setup = ["mkdir -p tools", "echo installed > tools/state", "test -e missing && exit 1", 'export TOOLS="$PWD/tools"']
setup_inputs = ["README"]
check = ["cd tools", "for file in state; do", 'test -s "$file"', "done", "test ! -e ../broken"]

[env]
STAGE = "test"
""")
oah("repo", "try", name, "clone/oah-env.toml")
git("-C", "clone", "add", "oah-env.toml")
git("-C", "clone", "commit", "-qm", "Describe the environment")
git("-C", "clone", "push", "-q")

# The file's setup, exports, variables and check apply to a session.
script = 'echo 1 > one; echo "$STAGE $REGION $(cat "$TOOLS/state")"'
run = json.loads(oah("exec", "--agent", "shell", "--repo", name, "--pr", "--json", script))
assert client.output(run["id"]).strip() == "test north installed"
assert run["check"]["status"] == "passed" and run["publication"]["pull_request_url"]
failed = client.wait(client.submit(run["session_id"], "touch broken")["id"], timeout=120)
assert failed["error"]["code"] == "check_failed"
assert "STAGE" in json.dumps(client.environment_file(name))

assert name in oah("usage", "--by", "repository", "--json")
assert "shell" in [agent["name"] for agent in client.agents(pool="default")]
