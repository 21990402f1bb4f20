"""Test which of a provider's errors are retried."""

import pytest

from oah.core.model.providers.provider_error import ProviderError, classify_provider_error
from oah.core.policy.runs import retry


@pytest.mark.parametrize(
    ("message", "expected", "retried"),
    [
        ("API Error: 401 {}", ProviderError.AUTHENTICATION, False),
        ("status 400: API key not valid", ProviderError.AUTHENTICATION, False),
        ("exceeded retry limit, last status: 429", ProviderError.RATE_LIMIT, True),
        ("429 insufficient_quota", ProviderError.QUOTA, False),
        ("429 You have exhausted your daily quota on this model.", ProviderError.QUOTA, False),
        ("429 Server is temporarily limiting requests (not your usage limit)", ProviderError.RATE_LIMIT, True),
        ("stream disconnected before completion: reason: content_filter", ProviderError.OTHER, False),
        ("Selected model is at capacity.", ProviderError.UNAVAILABLE, True),
        ("HTTP 529", ProviderError.UNAVAILABLE, True),
        ("Could not connect to local model provider", ProviderError.UNAVAILABLE, True),
        ("connect ECONNREFUSED 127.0.0.1:401", ProviderError.UNAVAILABLE, True),
        ("prompt is too long: 401500 tokens", ProviderError.CONTEXT_TOO_LONG, False),
        ("unknown model m-500", ProviderError.OTHER, False),
    ],
)
def test_only_transient_provider_errors_are_retried(message, expected, retried):
    assert classify_provider_error(message) is expected
    assert retry.is_retryable(expected.value, retry.RetryRules()) is retried
