"""Test the errors of git commands that contact a server."""

import os
from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.adapters.git.transport import GitTransport
from oah.core.model.repositories.repository import GitRepository
from oah.errors import AgentError


def fail(directory, message, url, secret=None):
    (directory / "git").write_text(f'#!/bin/sh\necho "fatal: {message}" >&2\nexit 128\n')
    (directory / "git").chmod(0o755)
    transport = GitTransport(
        repository=GitRepository(url=url, secret=secret),
        credential=lambda: secret and "dummy-token",
        progress=SimpleNamespace(raise_if_stopped=lambda: None),
        private=directory,
        search_path=f"{directory}{os.pathsep}{os.defpath}",
        stall=timedelta(minutes=1),
    )
    with pytest.raises(AgentError) as raised:
        transport.remote(directory, "fetch")
    return raised.value


@pytest.mark.parametrize(
    ("secret", "hint"),
    [
        ("GIT_TOKEN", "check the credential in secret GIT_TOKEN and its permissions"),
        (None, "check the repository's secret and its permissions"),
    ],
)
def test_refused_credential_is_named_by_its_secret(tmp_path, secret, hint):
    error = fail(tmp_path, "Authentication failed", "http://127.0.0.1:1/team/shop.git", secret)
    assert (error.code, error.hint) == ("repository_authentication", hint)


@pytest.mark.parametrize("name", ["a", "access", "team/certificates"])
@pytest.mark.parametrize(
    ("message", "code"),
    [
        ("Authentication failed for '{url}/'", "repository_authentication"),
        ("unable to access '{url}/': The requested URL returned error: 503", "repository_unreachable"),
        ("'{name}.git' does not appear to be a git repository", "repository_not_found"),
    ],
)
def test_name_of_the_repository_does_not_change_the_code(tmp_path, name, message, code):
    url = f"http://127.0.0.1:1/{name}.git"
    assert fail(tmp_path, message.format(url=url, name=name), url).code == code
