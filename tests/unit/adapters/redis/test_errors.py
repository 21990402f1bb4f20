"""Test the translation of the Redis client's errors."""

import pytest
from redis import exceptions as foreign
from redis._parsers import BaseParser

from oah.adapters.redis import errors
from oah.errors import Backpressure, Broken, Rebuilding, Unavailable


@pytest.mark.parametrize(
    ("error", "expected", "kind"),
    [
        (foreign.TimeoutError("x"), Unavailable, "timeout"),
        (foreign.ConnectionError("x"), Unavailable, "connection"),
        (foreign.BusyLoadingError("x"), Unavailable, "loading"),
        (foreign.AuthenticationError("x"), Unavailable, "connection"),
        (foreign.ReadOnlyError("x"), Unavailable, "connection"),
        (foreign.OutOfMemoryError("x"), Backpressure, "backpressure"),
        (foreign.NoPermissionError("x"), Unavailable, "connection"),
        (foreign.ResponseError("BUSY Redis is busy"), Unavailable, "other"),
        (foreign.ResponseError("MISCONF Redis is configured"), Unavailable, "other"),
        (foreign.ResponseError("TRYAGAIN Multiple keys"), Unavailable, "moved"),
        (foreign.ResponseError("ERR user_script:7: bug"), Broken, "other"),
        (OSError("x"), Unavailable, "connection"),
    ],
)
def test_errors(error: Exception, expected: type[Exception], kind: str) -> None:
    assert type(errors.translate(error, address="redis://x")) is expected
    assert errors.classify_error(error) == kind


def test_oah_errors_pass_through() -> None:
    original = Rebuilding("x")
    assert errors.translate(original, address="x") is original


@pytest.mark.parametrize("reply", ["MOVED 1 a:1", "ASK 1 a:1", "TRYAGAIN x", "CLUSTERDOWN x", "MASTERDOWN x"])
def test_cluster_errors_are_transient_after_parsing(reply: str) -> None:
    error = BaseParser.parse_error(reply)
    assert errors.get_error_code(error) == reply.split(maxsplit=1)[0]
    assert type(errors.translate(error, address="x")) is Unavailable


@pytest.mark.parametrize(
    ("reason", "has_hint"),
    [
        ("self-signed certificate", True),
        ("self signed certificate in certificate chain", True),
        ("unable to get local issuer certificate", True),
        ("certificate has expired", False),
    ],
)
def test_untrusted_certificate_gets_a_hint(reason, has_hint):
    error = foreign.ConnectionError(f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {reason}")
    assert ("ssl_ca_certs" in (errors.translate(error, address="x").hint or "")) == has_hint
