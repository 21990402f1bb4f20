"""Test how the command line shows an incomplete cost."""

from oah.api.schemas.results import usage_document
from oah.cli.commands.work.usage import describe_usage
from oah.core.model.providers.usage import Usage, sum_usage


def test_incomplete_cost_names_its_tokens_without_a_price():
    total = sum_usage([Usage(input_tokens=10, cost_usd=0.5), Usage(input_tokens=1200)])
    assert describe_usage(usage_document(total)).endswith("cost: $0.5000 (1,200 tokens have no price)")
