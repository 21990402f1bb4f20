import pytest

from oah.core.policy.runs.cron_steps import refuse_long_steps
from oah.errors import InvalidRequest


@pytest.mark.parametrize("cron", ["*/60 */24 */31 */12 */7", "*/60 */60 */24 */31 */12 */7", "@daily", "*/x * * * *"])
def test_step_up_to_its_fields_period_passes(cron):
    assert refuse_long_steps(cron) is None


@pytest.mark.parametrize(
    ("cron", "field"),
    [
        ("*/90 * * * * *", "second"),
        ("*/120 * * * *", "minute"),
        ("0 5,10-50/61 * * * *", "minute"),
        ("0 */48 * * *", "hour"),
        ("0 0 */45 * *", "day of the month"),
        ("0 0 1 JAN/18 *", "month"),
        ("0 0 * * */14", "day of the week"),
    ],
)
def test_longer_step_is_refused_with_its_field(cron, field):
    with pytest.raises(InvalidRequest, match=f"for the {field},") as refusal:
        refuse_long_steps(cron)
    assert refusal.value.code == "invalid_cron"
