"""Which changes outdate a running sandbox. tests/system/test_hidden_neighbours.py has the real mounts."""

import subprocess
import tempfile
from pathlib import Path

import pytest

from oah.adapters.agents.host.sandbox.mechanisms import KernelSandbox
from oah.adapters.agents.host.sandbox.replaceable_files import ReplaceableFiles
from oah.core.policy.isolation.sandbox import PathPolicy
from oah.ports.sandbox import Confinement, PrivateView

LAYOUT = "mkdir etc own keys vault; touch etc/key etc/db etc/note own/key keys/1 vault/key; ln -s ../keys/1 etc/link"
CREDENTIALS = ("etc/key", "etc/link", "own/key", "vault/key")


def shell(script, directory):
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("echo x >> etc/note; chmod 600 etc/note", None),
        ("sed -i s/a/b/ etc/note", "etc/note was replaced"),
        ("rm etc/note", "etc/note was removed"),
        ("touch \"etc/$(printf '\\377')\"", "etc/\\xff was added"),
        ("sed -i s/a/b/ etc/key etc/db vault/key; touch vault/new", None),
        ("touch keys/2; ln -sf ../keys/2 etc/link", None),
        ("touch new; ln -sf ../new etc/link", "new was added"),
        ("ln -sf note etc/link", "etc/note was removed"),
        ("rm -r keys; mkdir keys; touch keys/1", "keys was replaced"),
        ("echo x >> own/key; touch own/new", None),
        ("rm own/key; touch own/key", "own/key was replaced"),
    ],
)
def test_only_a_change_that_the_agent_would_see_outdates_its_sandbox(tmp_path, change, reason):
    shell(LAYOUT, tmp_path)
    sandbox = KernelSandbox(
        mechanism="Landlock",  # It needs no probe. `files` follows the rules of namespaces.
        policy=PathPolicy(hidden=(f"{tmp_path}/etc/db", f"{tmp_path}/vault")),
        files=ReplaceableFiles(paths=tuple(f"{tmp_path}/{each}" for each in CREDENTIALS)),
    )
    with sandbox.watch(sandbox.confinement([tmp_path / "own"])) as find_change:
        shell(change, tmp_path)
        assert find_change() == (reason and f"{tmp_path}/{reason}")


@pytest.mark.parametrize("is_needed", [True, False])
def test_change_in_the_hosts_temporary_directory_counts_only_if_the_session_sees_it(is_needed):
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        view = PrivateView(storage="/data/tmp/ses_1", needed=[f"{directory}/project"] if is_needed else [])
        confinement = Confinement("user namespaces", {f"{directory}/key": "sealed"}, view=view)
        with ReplaceableFiles().watch(confinement) as find_change:
            Path(directory, "new").touch()
            assert (find_change() is not None) == is_needed
