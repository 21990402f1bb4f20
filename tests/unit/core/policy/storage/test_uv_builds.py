"""Test which changes outdate a project that uv built during a cached setup."""

import pytest

from oah.core.policy.storage.uv_builds import UvBuild, find_outdating_change


@pytest.mark.parametrize(
    ("directory", "follows_sources", "path", "outdates"),
    [
        ("", True, "src/shop.py", False),
        ("", True, "pyproject.toml", True),
        ("", True, "setup.cfg", True),
        ("", True, "api/pyproject.toml", False),
        ("api", True, "api/setup.py", True),
        ("api", True, "pyproject.toml", False),
        ("vendor/api", True, "vendor", True),  # A submodule has moved.
        ("", False, "src/shop.c", True),
        ("api", False, "api/src/shop.py", True),
        ("api", False, "api-docs/index.md", False),
    ],
)
def test_change_outdates_only_the_builds_that_hold_it(directory, follows_sources, path, outdates):
    build = UvBuild(tree="work", record="", directory=directory, follows_sources=follows_sources)
    assert find_outdating_change([build], [path]) == (path if outdates else None)
