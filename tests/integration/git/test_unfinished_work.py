"""An apply refuses the files of a session in which git has stopped, also if they are on another machine."""

import pytest

from oah.core.model.sessions.delegation import Postponed
from oah.errors import Conflict
from tests.support.harnesses.file_exchange import Pair, read_files
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.expensive

DIVERGE = "git switch -qc side; echo side > a; git commit -qam side; git switch -q -; echo own > a; git commit -qam own"


@pytest.mark.parametrize("operation", ["rebase", "merge", "cherry-pick"])
def test_childs_unfinished_operation_is_refused_for_its_lead_and_for_a_person(tmp_path, operation):
    pair = Pair(tmp_path, create_repository(tmp_path / "repository", {"a": b"1\n"}))
    pair.task(f"{DIVERGE}; git {operation} side >/dev/null 2>&1 || :")
    before = read_files(pair.lead.cwd)
    for apply, way in ((pair.apply, "use send to tell kid"), (pair.apply_as_user, "oah exec --session ses_kid")):
        with pytest.raises(Conflict, match=f"{operation} is unfinished") as refusal:
            apply()
        assert (way in refusal.value.hint, read_files(pair.lead.cwd)) == (True, before)
    pair.lead.shell("echo new > b")
    assert pair.task() == Postponed(operation)
    with pytest.raises(Conflict, match=f"{operation} is unfinished"):
        pair.apply()
    pair.task(f"git {operation} --abort")
    assert (pair.apply()["conflicts"], pair.lead.read("a"), pair.lead.read("b")) == ([], "own\n", "new\n")
    pair.task()
    assert (pair.kid.read("a"), pair.kid.read("b"), pair.change.files) == ("own\n", "new\n", 0)
