"""Test the errors of git commands that contact a server."""

import os
from datetime import timedelta
from types import SimpleNamespace

import pytest

from oah.adapters.git.transport import GitTransport
from oah.core.model.repositories.repository import GitRepository
from oah.errors import AgentError


@pytest.mark.parametrize(
    ("secret", "hint"),
    [
        ("GIT_TOKEN", "check the credential in secret GIT_TOKEN and its permissions"),
        (None, "check the repository's secret and its permissions"),
    ],
)
def test_refused_credential_is_named_by_its_secret(tmp_path, secret, hint):
    (tmp_path / "git").write_text("#!/bin/sh\necho 'fatal: Authentication failed' >&2\nexit 128\n")
    (tmp_path / "git").chmod(0o755)
    transport = GitTransport(
        repository=GitRepository(url="http://127.0.0.1:1/team/shop.git", secret=secret),
        credential=lambda: secret and "dummy-token",
        progress=SimpleNamespace(raise_if_stopped=lambda: None),
        private=tmp_path,
        search_path=f"{tmp_path}{os.pathsep}{os.defpath}",
        stall=timedelta(minutes=1),
    )
    with pytest.raises(AgentError) as raised:
        transport.remote(tmp_path, "fetch")
    assert (raised.value.code, raised.value.hint) == ("repository_authentication", hint)
