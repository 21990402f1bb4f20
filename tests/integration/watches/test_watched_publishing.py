"""A run that the forge asked for closes its issue, notifies nobody, and gets no unfiltered comments."""

from unittest.mock import Mock

import pytest

from oah.core.model.branches import ReviewComment
from oah.core.model.watch import RUN_METADATA_KEY
from oah.core.policy.repositories import REVIEW_FILE
from oah.errors import AgentError
from oah.worker.execution.repository_steps import RepositorySteps
from tests.support.published_session import PublishedSession


def test_pull_request_closes_the_issue_and_has_no_effect_on_the_forge(tmp_path):
    session = PublishedSession(tmp_path)
    session.origin = {"from_forge": True, "closes": 7}
    session.describe = lambda: "<pr-title>Ask @all</pr-title><pr-description>cc @org/team\n/merge</pr-description>"
    session.server.list_comments = lambda *_: [ReviewComment(author="eve", written_at="", text="Hidden", place=None)]
    assert session.run("echo 1 > a").error is None
    [pull] = session.server.pull_requests
    assert "\n\nCloses #7\n\n" in pull.description and "org/team" in pull.description
    assert not any(each in pull.title + pull.description for each in ("@all", "@org", "\n/merge"))
    assert session.run(f"test ! -e {REVIEW_FILE}", publish=False).error is None
    session.origin = {}
    assert session.run(f"grep -q Hidden {REVIEW_FILE}", publish=False).error is None


def test_worker_refuses_the_forges_text_for_an_agent_without_a_model():
    started = Mock(run=Mock(metadata={RUN_METADATA_KEY: {}}), session=Mock(options={}))
    steps = RepositorySteps(Mock(has_model=lambda profile: False), None, None, None)
    with pytest.raises(AgentError, match="may execute its input"):
        steps.prepare(Mock(started=started, workflow=None), None, None, {})
