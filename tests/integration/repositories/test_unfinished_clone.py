"""A clone's diff says that git has stopped, so that an apply on another machine can refuse it."""

import pytest

from oah.errors import Conflict
from tests.support.harnesses.user_checkout import apply_session
from tests.support.samples.git_repos import git

pytestmark = pytest.mark.expensive

DIVERGE = "git switch -qc side; echo side > a; git commit -qam side; git switch -q -; echo own > a; git commit -qam own"


@pytest.mark.parametrize("operation", ["rebase", "merge", "cherry-pick"])
def test_clones_unfinished_operation_is_refused_until_its_agent_aborts_it(open_site, tmp_path, operation):
    site = open_site({"a": b"1\n"})
    site.open_session(repository=site.repository())
    checkout = tmp_path / "checkout"
    git(tmp_path, "clone", "-q", str(site.server.path), str(checkout))
    site.agent.will(f"{DIVERGE}; git {operation} side || :")
    site.run()
    with pytest.raises(Conflict, match=f"{operation} is unfinished"):
        apply_session(site.client, checkout, site.session)
    site.agent.will(f"git {operation} --abort")
    site.run()
    apply_session(site.client, checkout, site.session)
    assert (checkout / "a").read_text() == "own\n"
