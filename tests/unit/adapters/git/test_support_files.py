"""The paths that a setup's exports must not carry to another session."""

from types import SimpleNamespace

from oah.adapters.git.support_files import VariableFiles
from oah.core.policy.repositories.variables import record_exports
from oah.files.short_paths import shorten_tmpdir


def test_export_below_a_shortened_tmpdir_follows_the_session():
    tmp = f"/{'long' * 20}/tmp/own"
    place = SimpleNamespace(home="/data/home", cwd="/data/work")
    files = VariableFiles(place=place, tmp=tmp, search_path="/bin", run=None, run_in_clone=None)
    assert record_exports({}, {"DB": f"{shorten_tmpdir(tmp)}/db"}, files.own_paths) == {"DB": "${TMPDIR}/db"}
