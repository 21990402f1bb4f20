"""A worker without root meets another user's files in a session's directories, as containers leave them."""

import os
import shlex
import shutil
from pathlib import Path

from click.testing import CliRunner

from oah.cli.main import oah
from tests.support import eventually
from tests.support.harnesses.privileges import ORDINARY_USER, starter

NOBODY = 65534
WORK = """for place in "$PWD" "$HOME" "$OAH_SCRATCH"; do
  mkdir -p "$place/own/protected"; touch "$place"/{a,z,own/protected/m}.mine; chmod -R a-w "$place/own"; echo "$place"
done"""


def list_files(root, suffix):
    return [Path(parent, name) for parent, _, files in os.walk(root) for name in files if name.endswith(suffix)]


def test_erasure_deletes_all_that_it_can_and_names_the_rest_until_it_is_gone(start_fleet):
    settings = {"OAH_RETENTION__EVERY_SECONDS": "1"}
    fleet = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=settings, starter=starter(ORDINARY_USER))
    client = fleet.client
    session = client.create_session("shell")["id"]
    places = client.execute(WORK, session=session, timeout=120, check=True)["output"].split()
    for place in places:
        foreign = Path(place, "mounted")
        foreign.mkdir()
        (foreign / "file.foreign").touch()
        os.chown(foreign, NOBODY, NOBODY)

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
