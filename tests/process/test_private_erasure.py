"""On a laptop, `oah session erase` leaves nothing of a session below the user's home when it returns."""

import json

import pytest

from tests.support.checks import markers
from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

SECRET = "hunter2marker"


def test_command_removes_the_directories_and_the_rows_before_it_returns():
    with open_laptop() as laptop:
        command = f"echo {SECRET} | tee $HOME/transcript file"
        run = json.loads(
            laptop.exec("--agent", "shell", "--environment", "clean", "--no-cwd", "--json", command).stdout
        )
        names = {name.rpartition("/")[2] for name in markers.find_marker(markers.read_files(laptop.home), SECRET)}
        assert {"transcript", "file"} <= names
        assert "erased: 1 session(s)" in laptop.oah("session", "erase", run["session_id"], "--yes")
        assert markers.find_marker(markers.read_files(laptop.home), SECRET) == []


@pytest.mark.release
def test_command_removes_the_records_of_applies_which_the_data_list_counts():
    def measure_records():
        return json.loads(laptop.oah("data", "list", "--json"))["items"][0]["apply_records_bytes"]

    with open_laptop() as laptop:
        git(laptop.repository, "commit", "-q", "--allow-empty", "-m", "start")
        run = json.loads(laptop.exec("--agent", "shell", "--worktree", ".", "--json", f"echo {SECRET} > file").stdout)
        laptop.oah("session", "apply")
        laptop.exec("-c", "echo replaced > file")
        laptop.oah("session", "apply")
        assert measure_records() > 0
        laptop.oah("session", "erase", run["session_id"], "--yes")
        assert (measure_records(), (laptop.repository / "file").read_text()) == (0, "replaced\n")
