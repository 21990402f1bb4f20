"""The ignored files and the variables that a child gets."""

import pytest

from oah.core.model.sessions.delegation import Delivery
from oah.core.policy.delegation.texts import brief_child, list_gaps
from oah.core.policy.delegation.workplace import list_shared_environments, move_variables, select_ignored
from oah.core.policy.sessions.path_rules import Original

ORIGINAL = Original("/u/shop/web", "web")


def test_dependencies_come_first_and_caches_and_own_data_are_not_copied():
    paths = [".env", "a/__pycache__", ".mypy_cache/x", ".claude/worktrees", "var", ".oah", "web/node_modules", "a\nb"]
    assert select_ignored(paths, [".oah", "var/oah"]) == (["web/node_modules", ".env"], ["'a\\nb'"])


@pytest.mark.parametrize(
    ("home", "given", "moved"),
    [
        ("/u", "/u/shop/.venv/bin:/usr/bin", "/copy/.venv/bin:/usr/bin"),
        ("/u", "/u/shop", "/copy"),
        ("/u", "/u/shopping:http://host", "/u/shopping:http://host"),
        ("/u/shop", "/u/shop/bin", "/u/shop/bin"),
    ],
)
def test_variables_lead_into_the_copy_unless_the_checkout_is_the_home(home, given, moved):
    assert move_variables({"HOME": home, "ANY": given}, ORIGINAL, "/copy") == {"HOME": home, "ANY": moved}


def test_child_is_told_its_place_and_everything_that_it_lacks():
    shared = list_shared_environments({"VIRTUAL_ENV": "/u/shop/.venv", "CONDA_PREFIX": "/opt/conda"}, ORIGINAL)
    files = {"source": "/u/shop", "skipped": ["odd"], "changed_submodules": ["lib"], "reworked": {"kid": ["a.py"]}}
    delivery = Delivery(is_first=True, marked=["b.py"], submodules=["vendor"])
    gaps = list_gaps("kid", files, delivery, missing=["data"], environments=shared)
    assert [each.rpartition(": ")[2] for each in gaps] == ["b.py", "data, odd", "vendor", "lib", "/opt/conda"]
    text = brief_child("kid", files, delivery, gaps, cwd="/copy")
    assert all(each in text for each in ("/copy replaces the lead's /u/shop", "a.py", *gaps))
