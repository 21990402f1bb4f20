"""Frames of the event bus: their format, signatures and limits."""

import hashlib
import hmac
import json

import pytest

from oah.bus import frames as bus
from oah.core.model.messaging.bus import BATCH_SIZE, MAX_PAYLOAD_BYTES, Envelope, MessageKind, ResponseStatus
from oah.errors import OahError
from tests.support.case_ids import plain_id

TRACE = "a" * 32
REQUEST = Envelope("req_1", MessageKind.REQUEST, "req_1", TRACE, "key", "order-17", "shell", "shop.1", 5, "é")
FULL = REQUEST._replace(workspace="shop", deadline=9, after="req_0", session={"pool": "gpu"}, run={"priority": 1})
SIGNER = bus.Signer.from_secret("dummy-key")


def frame(**changes):
    return json.dumps(json.loads(bus.encode_frame(REQUEST)) | changes).encode()


@pytest.mark.parametrize("envelope", [REQUEST, FULL, REQUEST._replace(run={"priority": 1}, payload="")])
@pytest.mark.parametrize("signer", [None, SIGNER])
def test_frame_survives_its_round_trip(envelope, signer):
    data = bus.encode_frame(envelope, signer)
    decoded = bus.decode_frame(data)
    assert decoded.envelope == bus.load_envelope(data) == envelope
    assert bus.signer_of(data) == decoded.signer_id == (signer and signer.id)
    assert SIGNER.has_signed(decoded) is (signer is not None)
    assert b"null" not in data


def test_signature_is_the_documented_one():
    digest = hashlib.sha256(b"dummy-key").hexdigest()
    prefix, body = bus.encode_frame(REQUEST, SIGNER).split(b" ", 1)
    assert prefix.decode() == f"{digest[:16]}.{hmac.new(digest.encode(), body, 'sha256').hexdigest()}"


def test_changed_frame_or_another_key_has_no_valid_signature():
    data = bus.encode_frame(REQUEST, SIGNER)
    assert not SIGNER.has_signed(bus.decode_frame(data.replace(b"order-17", b"order-18")))
    assert not SIGNER.has_signed(bus.decode_frame(data)._replace(signer_id="0" * 16))


def test_stored_frame_can_be_signed_again_with_its_predecessor():
    other = bus.Signer.from_secret("newer-key")
    data = bus.sign_frame(bus.encode_frame(FULL._replace(after=None), SIGNER), other, after="req_0")
    assert other.has_signed(bus.decode_frame(data)) and bus.load_envelope(data) == FULL


def test_options_are_nested_so_that_an_old_relay_rejects_them():
    fields = json.loads(bus.encode_frame(FULL))
    assert fields["capability"] == "upgrade-the-relay"
    assert fields["agent_request"] == {"capability": "shell", "payload": "é", "session": FULL.session, "run": FULL.run}
    assert bus.decode_frame(frame(session={"pool": "gpu"}, run={}, agent_request=7, later=1)).envelope == REQUEST


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(created_at=0, deadline=bus.MAX_TIMESTAMP), None),
        (frame(payload="x" * MAX_PAYLOAD_BYTES, error_message="x" * 2000), None),
        (frame(version=2), "unsupported_version"),
        (frame(payload="x" * (MAX_PAYLOAD_BYTES + 1)), "payload_too_large"),
        (frame(error_message="x" * 2001), "payload_too_large"),
        (frame(agent_request={"run": {"a": "x" * MAX_PAYLOAD_BYTES}}), "payload_too_large"),
        (frame(agent_request={"session": {"a": "\0"}}), "invalid_text"),
        (frame(agent_request={"run": {"a": "\0"}}), "invalid_text"),
        *(
            (data, "invalid_envelope")
            for data in (
                *(b"[]", b"{", b"\xff", b"[" * 100_000),
                *(frame(kind="other"), frame(kind="response"), frame(route=None), frame(route=" "), frame(workspace=7)),
                *(frame(payload=None), frame(error_message=7), frame(agent_request={"session": []})),
                *(frame(created_at=-1), frame(created_at=None), frame(deadline=True)),
                frame(deadline=bus.MAX_TIMESTAMP + 1),
            )
        ),
    ],
    ids=plain_id,
)
def test_invalid_frame_is_refused_with_its_code(data, code):
    try:
        bus.decode_frame(data)
    except OahError as error:
        assert error.code == code  # noqa: PT017 - some rows are valid
    else:
        assert code is None


@pytest.mark.parametrize(("value", "expected"), [(f"00-{TRACE}-{'b' * 16}-01", TRACE), ("other", "other")])
def test_trace_id_is_taken_from_a_header(value, expected):
    assert bus.extract_trace_id(value) == expected


def test_entry_is_split_unless_it_has_too_many_lines():
    assert bus.split_entry(b"a b\nc\n") == bus.split_entry(b"a b\nc") == [b"a b", b"c"]
    assert len(bus.split_entry(b"a\n" * BATCH_SIZE)) == BATCH_SIZE
    assert bus.split_entry(too_many := b"a\n" * (BATCH_SIZE + 1)) == [too_many]


def test_response_keeps_the_route_and_drops_the_requests_options():
    response = bus.build_response(FULL, ResponseStatus.COMPLETED, source="agents", run_id="run_1")
    changes = {"id": "req_1.response", "kind": MessageKind.RESPONSE, "source": "agents", "status": "completed"}
    assert response == REQUEST._replace(**changes, workspace="shop", payload="", run_id="run_1")
    expiry = bus.build_expiry(FULL, source="relay", reason="late")
    assert (expiry.status, expiry.source, expiry.error_code) == ("expired", "relay", "deadline_exceeded")
    assert expiry.error_message == "late"


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"output": "a\0\ud800"}, {"payload": "a\ufffd?", "truncated": False}),
        ({"output": "a", "truncated": True}, {"truncated": True}),
        (
            {"output": "x" + "é" * MAX_PAYLOAD_BYTES},
            {"payload": "x" + "é" * (MAX_PAYLOAD_BYTES // 2 - 1), "truncated": True},
        ),
        ({"error_code": "a b" + "c" * 300}, {"error_code": "a_b" + "c" * 252}),
        ({"error_message": "x" * 3000}, {"error_message": "x" * 2000}),
    ],
)
def test_any_outcome_fits_into_a_valid_response(given, expected):
    response = bus.build_response(REQUEST, ResponseStatus.FAILED, source="agents", **given)
    assert bus.decode_frame(bus.encode_frame(response)).envelope == response
    assert expected.items() <= response._asdict().items()


def test_erased_response_travels_with_a_status_that_every_caller_knows():
    frame = bus.encode_frame(bus.build_erased_response(REQUEST))
    assert (json.loads(frame)["status"], bus.decode_frame(frame).envelope.status) == ("failed", "erased")
