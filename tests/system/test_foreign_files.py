"""A worker without root meets another user's files in a session's directories, as containers leave them."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from click.testing import CliRunner

from oah.cli.main import oah
from tests.support import eventually
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.harnesses.privileges import ORDINARY_USER, starter

NOBODY = 65534
WORK = """for place in "$PWD" "$HOME" "$OAH_SCRATCH"; do
  mkdir -p "$place/own/protected"; touch "$place"/{a,z,own/protected/m}.mine; chmod -R a-w "$place/own"; echo "$place"
done"""


def list_files(root, suffix):
    return [Path(parent, name) for parent, _, files in os.walk(root) for name in files if name.endswith(suffix)]


def add_foreign_directory(parent, mode=0o755):
    foreign = Path(parent, "mounted")
    foreign.mkdir(mode)
    (foreign / "file.foreign").touch()
    os.chown(foreign, NOBODY, NOBODY)


def test_erasure_deletes_all_that_it_can_and_names_the_rest_until_it_is_gone(start_fleet):
    settings = {"OAH_RETENTION__EVERY_SECONDS": "1"}
    fleet = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=settings, starter=starter(ORDINARY_USER))
    client = fleet.client
    session = client.create_session("shell")["id"]
    places = client.execute(WORK, session=session, timeout=120, check=True)["output"].split()
    for place in places:
        add_foreign_directory(place)

    def list_named():
        problems = [each for each in client.problems() if each["kind"] == "undeleted_files"]
        return [path for each in problems for path in shlex.split(each["commands"][0])[3:]]

    client.erase(session)
    eventually(lambda: len(list_named()) == len(places), within=120, every=0.5)
    named = list_named()
    assert list_files(fleet.data_dir, ".mine") == []
    assert sorted(str(each.parent.parent) for each in list_files(fleet.data_dir, ".foreign")) == sorted(named)
    doctor = CliRunner().invoke(oah, ["doctor"], env={"OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key})
    assert [path for path in named if path not in doctor.output] == []
    assert client.execute("echo next", agent="shell", timeout=120)["output"].strip() == "next"

    shutil.rmtree(named[0])
    for path in named[1:]:
        os.chown(f"{path}/mounted", 0, 0)
    eventually(lambda: not list_named(), within=120, every=0.5)
    assert list_files(fleet.data_dir, ".foreign") == []


def test_laptop_names_what_it_cannot_delete_and_stays_usable():
    def run(*words, code=0):
        command = [*ORDINARY_USER, Path(sys.executable).with_name("oah"), *words]
        done = subprocess.run(command, cwd=laptop.repository, env=laptop.env, input="", capture_output=True, text=True)
        assert done.returncode == code, done
        return done.stdout + done.stderr

    with open_laptop() as laptop:
        laptop.prefix = ORDINARY_USER
        laptop.env["OAH_WORKER__PRESSURE__LOAD"] = "0"
        result = json.loads(laptop.exec("--agent", "shell", "--no-cwd", "--json", "touch a.mine; pwd").stdout)
        add_foreign_directory(result["output"].strip(), 0o700)

        refusal = run("session", "erase", result["session_id"], "--yes", code=1)
        [remaining] = list_files(laptop.home, ".foreign")
        assert str(remaining.parents[1]) in refusal and list_files(laptop.home, ".mine") == []
        assert str(remaining.parents[1]) in run("doctor")

        refusal = run("data", "delete", "--yes", code=4)
        [remaining] = list_files(laptop.home, ".foreign")
        assert "Permission denied" in refusal and str(remaining.parents[3]) in refusal
        assert laptop.exec("--agent", "shell", "echo next").stdout == "next\n"
