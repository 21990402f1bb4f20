"""Tests for webhook signatures, including the Standard Webhooks test vector."""

import base64

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.client import verify_webhook
from oah.core.policy.webhooks.signatures import decode_secret, encode_secret, sign, verify_signature
from oah.errors import InvalidRequest, Unauthorized

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
ID, AT, BODY = "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, b'{"test": 2432232314}'
SIGNATURE = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
OTHER = encode_secret(b"0" * 32)


def headers(**changed: str) -> dict[str, str]:
    return {"Webhook-Id": ID, "Webhook-Timestamp": str(AT), "Webhook-Signature": SIGNATURE} | {
        name.replace("_", "-"): value for name, value in changed.items()
    }


def test_the_published_vector() -> None:
    assert sign(SECRET, message_id=ID, timestamp=AT, body=BODY) == SIGNATURE
    assert sign(SECRET.removeprefix("whsec_"), message_id=ID, timestamp=AT, body=BODY) == SIGNATURE
    assert verify_webhook(BODY, headers(), SECRET, now=AT) == {"test": 2432232314}
    assert verify_webhook(BODY.decode(), headers(), SECRET, now=AT + 299) == {"test": 2432232314}


@given(st.binary(min_size=24, max_size=64), st.binary(), st.integers(min_value=0, max_value=2**33))
def test_signature_matches_only_signed_content(key: bytes, body: bytes, at: int) -> None:
    secret = encode_secret(key)
    assert decode_secret(secret) == key
    header = sign(secret, message_id="whd_1", timestamp=at, body=body)
    arguments = {"message_id": "whd_1", "timestamp": at, "body": body}
    assert verify_signature(header, [secret], **arguments)
    assert verify_signature(f"v1a,xyz {header}", [OTHER, secret], **arguments)
    assert not verify_signature(header, [OTHER], **arguments) or key == b"0" * 32
    for changed in ({"message_id": "whd_2"}, {"timestamp": at + 1}, {"body": body + b" "}):
        assert not verify_signature(header, [secret], **{**arguments, **changed})


@pytest.mark.parametrize(
    ("changed", "now"),
    [
        ({}, AT + 301),
        ({}, AT - 301),
        ({"Webhook_Id": "msg_other"}, AT),
        ({"Webhook_Timestamp": str(AT + 1)}, AT),
        ({"Webhook_Timestamp": ""}, AT),
        ({"Webhook_Timestamp": "soon"}, AT),
        ({"Webhook_Timestamp": "9" * 400}, AT),
        ({"Webhook_Signature": ""}, AT),
        ({"Webhook_Signature": SIGNATURE.replace("v1,", "v2,")}, AT),
        ({"Webhook_Signature": "v1,ünïcode"}, AT),
        ({"Webhook_Id": ""}, AT),
    ],
)
def test_tampered_or_expired_request_is_rejected(changed: dict[str, str], now: int) -> None:
    with pytest.raises(Unauthorized) as refused:
        verify_webhook(BODY, headers(**changed), SECRET, now=now)
    assert refused.value.code == "invalid_signature"


def test_reserialized_body_is_rejected() -> None:
    with pytest.raises(Unauthorized):
        verify_webhook(b'{"test":2432232314}', headers(), SECRET, now=AT)
    with pytest.raises(Unauthorized):
        verify_webhook(BODY, {}, SECRET, now=AT)


def test_multiple_secrets_allow_rotation() -> None:
    assert verify_webhook(BODY, headers(), [OTHER, SECRET], now=AT)


@pytest.mark.parametrize("secret", ["", "whsec_", "short", "whsec_" + base64.b64encode(b"x" * 23).decode(), "ü" * 40])
def test_invalid_secret_is_rejected(secret: str) -> None:
    with pytest.raises(InvalidRequest):
        decode_secret(secret)
    with pytest.raises(InvalidRequest):
        decode_secret("whsec_" + base64.b64encode(b"x" * 65).decode())


def test_secret_with_a_stray_character_is_refused() -> None:
    with pytest.raises(InvalidRequest) as refused:
        decode_secret(f"whsec_{'A' * 16}!{'A' * 16}")
    assert refused.value.code == "invalid_secret"
