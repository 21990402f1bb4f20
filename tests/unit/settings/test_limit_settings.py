"""A negative limit does not mean "unlimited". It would refuse every request, so it is an error at the start."""

import pytest
from pydantic import ValidationError

from oah.settings.policies import LimitSettings


@pytest.mark.parametrize("name", ["input_bytes", "body_bytes", "queued_per_session"])
def test_negative_limit_is_refused(name):
    with pytest.raises(ValidationError, match=name):
        LimitSettings(**{name: -1})
