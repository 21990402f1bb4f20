"""A signal calls its receivers in order."""

from oah.runtime.signal import Signal


def test_receivers_get_the_arguments_in_the_order_of_their_connection():
    signal, calls = Signal(), []
    assert not signal.is_connected
    signal.connect(lambda value, *, flag: calls.append((1, value, flag)))
    signal.connect(lambda value, *, flag: calls.append((2, value, flag)))
    signal("a", flag=True)
    assert (signal.is_connected, calls) == (True, [(1, "a", True), (2, "a", True)])
