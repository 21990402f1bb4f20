"""Test each sender's proof."""

import pytest

from oah.core.policy.webhooks.proofs import is_signed

SECRET = "It's a Secret to Everybody"
BODY = b"Hello, World!"
DIGEST = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"
"""The test values in GitHub's documentation."""
JIRA_DIGEST = "a4771c39fbe90f317c7824e83ddef3caae9cb3d976c214ace1f2937e133263c9"
STANDARD_SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
STANDARD = {
    "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
    "webhook-timestamp": "1614265330",
    "webhook-signature": "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
}
SIGNED = {
    "GitHub and Gitea": (SECRET, {"x-hub-signature-256": f"sha256={DIGEST}"}, BODY),
    "Jira": (SECRET, {"x-hub-signature": f"sha256={JIRA_DIGEST}"}, b"Hello World!"),
    "Sentry": (SECRET, {"sentry-hook-signature": DIGEST}, BODY),
    "Linear": (SECRET, {"linear-signature": DIGEST}, BODY),
    "GitLab's signing token": (STANDARD_SECRET, STANDARD, b'{"test": 2432232314}'),
}


@pytest.mark.parametrize("sender", SIGNED)
def test_signature_holds_only_for_its_body_and_its_secret(sender):
    secret, headers, body = SIGNED[sender]
    assert is_signed(f"{secret}\n", headers, body)
    assert not is_signed(secret, headers, body + b" ")
    assert not is_signed(secret[:-1] + "x", headers, body)


@pytest.mark.parametrize(
    ("secret", "headers", "is_believed"),
    [
        ("key", {"authorization": "Bearer key"}, True),
        ("key", {"authorization": "bearer  key"}, True),
        ("key", {"authorization": "Basic key"}, False),
        ("key", {"authorization": "Bearer keys"}, False),
        ("key", {"x-gitlab-token": "key"}, True),
        ("clé", {"x-gitlab-token": "clé".encode().decode("latin-1")}, True),
        ("key", {"x-gitlab-token": "key\u20ac"}, False),
        ("key", {}, False),
        (" ", {"x-gitlab-token": ""}, False),
        ("key", STANDARD, False),
        (STANDARD_SECRET, {**STANDARD, "webhook-timestamp": "9" * 5000}, False),
        (STANDARD_SECRET, {**STANDARD, "webhook-timestamp": "\u00b2"}, False),
    ],
)
def test_token_must_equal_the_secret(secret, headers, is_believed):
    assert is_signed(secret, headers, BODY) == is_believed
