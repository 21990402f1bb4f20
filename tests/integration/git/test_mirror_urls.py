"""Test which spellings of a granted repository's URL lead git to the session's copy."""

import pytest

from oah.adapters.git.mirrors import format_url_rules
from oah.core.model.repositories.repository import GitRepository
from tests.support.samples.git_repos import git

COPY = "file:///session/.oah/repositories/api"
STARTS = ("https://git.test/", "https://git@git.test/", "ssh://git@git.test/", "ssh://git.test/", "git@git.test:")


def resolve(directory, url):
    repository = GitRepository(url="https://git.test/Team/API.git", name="api")
    (directory / "rules").write_bytes(format_url_rules([repository], "/session", own_url="https://git.test/Team/shop"))
    return git(directory, "-c", f"include.path={directory}/rules", "ls-remote", "--get-url", url).strip()


@pytest.mark.parametrize("path", ["Team/API", "Team/API.git", "team/api", "team/api.git"])
@pytest.mark.parametrize("start", STARTS)
def test_usual_spelling_leads_to_the_copy(tmp_path, start, path):
    assert resolve(tmp_path, start + path) == COPY


@pytest.mark.parametrize("path", ["Team/API-docs", "team/api2.git"])
@pytest.mark.parametrize("start", STARTS[:2])
def test_longer_name_keeps_its_url(tmp_path, start, path):
    assert resolve(tmp_path, start + path) == start + path
