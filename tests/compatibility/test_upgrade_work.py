"""Secrets, snapshots, forks and open pull requests of each release stay usable after an upgrade."""

import hashlib
import shutil

import pytest

from tests.compatibility import restored, stored_work
from tests.compatibility.deployment import short_directory
from tests.compatibility.versions import list_cases
from tests.support.samples.git_repos import git

pytestmark = [pytest.mark.process, pytest.mark.system]

CASES = list_cases("sqlite", "postgresql", "sqlite-without-the-checkout", since="0.3.0")
SHOW_FILES = "cat link ~/kept; ./tool; ls -d empty; sha256sum < large"
OTHER_FILES = ["home", "ran", "empty", hashlib.sha256(b"oah\n" * 375_000).hexdigest(), "-"]


@pytest.fixture(scope="module", params=CASES)
def upgraded(request):
    archive, _, checkout_lost = request.param.partition("-")
    with short_directory() as directory, stored_work.forge() as server:
        work = restored.unpack(archive, directory)["work"]
        if checkout_lost:
            stored_work.remove_local_files(directory, work["shop"])
            shutil.rmtree(directory / "repositories")
        stored_work.restore_forge(server, directory, work["shop"])
        with restored.upgrade(request, directory, **stored_work.settings(server)) as api:
            yield api, work, server


@pytest.mark.parametrize("archive", list_cases("sqlite", "postgresql", since="0.5.0"))
def test_archive_has_a_session_on_a_shared_base(archive, tmp_path):
    """Without its checkout, this session can therefore continue only if the base is readable."""
    shop = restored.unpack(archive, tmp_path)["work"]["shop"]
    [pin] = tmp_path.glob(f"blobs/bases/*/*/*/pins/{shop}.*")
    assert list(pin.parents[1].glob("packs/*"))


def test_stored_secret_is_decrypted_and_masked(upgraded):
    api, work, _ = upgraded
    output = api.output(api.submit(work["files"], "echo $TOKEN | rev; echo $TOKEN"))
    assert output.split() == [stored_work.SECRET[::-1], "*" * len(stored_work.SECRET)]


def test_session_continues_from_its_snapshot(upgraded):
    api, work, _ = upgraded
    assert api.output(api.submit(work["files"], SHOW_FILES)).split() == ["two", *OTHER_FILES]
    assert api.call("GET", f"/v1/sessions/{work['files']}")["file_warnings"] == []


def test_fork_from_before_the_upgrade_has_its_files(upgraded):
    api, work, _ = upgraded
    assert api.output(api.submit(work["fork"], SHOW_FILES)).split() == ["one", *OTHER_FILES]


def test_run_from_before_the_upgrade_can_be_forked(upgraded):
    api, work, _ = upgraded
    fork = api.create(f"/v1/sessions/{work['files']}/fork", run_id=work["first"])
    assert api.output(api.submit(fork, SHOW_FILES)).split() == ["one", *OTHER_FILES]


def test_queued_run_adds_unpublished_work_to_the_open_pull_request(upgraded):
    api, work, server = upgraded
    api.call("PUT", "/v1/secrets/GIT_TOKEN", {"value": server.token})  # Each Gitea issues its own token.
    api.call("POST", f"/v1/sessions/{work['shop']}/resume")
    assert api.output(work["queued"]) == "once", "the setup's file was lost, or the setup ran again"
    [pull_request] = server.call("GET", f"{stored_work.REPOSITORY}/pulls?state=all")
    assert api.call("GET", f"/v1/runs/{work['queued']}")["publication"]["pull_request_url"] == pull_request["html_url"]
    git(server.directory, "clone", "-q", "-b", f"oah/{work['shop']}", stored_work.remote_url(server), "result")
    assert git(server.directory / "result", "ls-files").split() == ["README", "published", "queued", "unpublished"]
