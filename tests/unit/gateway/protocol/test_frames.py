"""Test the frames that the gateway sends."""

from oah.gateway.protocol import frames, headers


def test_frames() -> None:
    assert frames.encode_message("a", "1", b"x\r\n") == b"MSG a 1 3\r\nx\r\n\r\n"
    assert frames.encode_message("a", "1", b"", reply="r") == b"MSG a 1 r 0\r\n\r\n"
    block = headers.build_header_block(b"A: b\r\n")
    assert (
        frames.encode_message("a", "1", b"x", reply="r", block=block)
        == b"HMSG a 1 r 18 19\r\nNATS/1.0\r\nA: b\r\n\r\nx\r\n"
    )
    assert frames.encode_message("\udcff", "1", b"") == b"MSG \xff 1 0\r\n\r\n"
    assert frames.NO_RESPONDERS == b"NATS/1.0 503\r\n\r\n"
    assert frames.encode_error("it's\r\nso") == b"-ERR 'its  so'\r\n"
    assert frames.encode_subscribe_denied("s") == b"-ERR 'Permissions Violation for Subscription to \"s\"'\r\n"
    assert frames.encode_subscribe_denied("s", "q").endswith(b'to "s" using queue "q"\'\r\n')
