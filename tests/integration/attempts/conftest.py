"""The deployment on which the attempts run."""

import pytest

from tests.support.attempts import Site


@pytest.fixture
def site(tmp_path, sqlite_url):
    with Site(tmp_path, sqlite_url) as made:
        yield made
