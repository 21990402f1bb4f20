"""The C modules behind `signal` and `socket`, without their Python wrappers.

The wrappers add to the host's memory, which every fork copies, and converting signal masks to enums is slow.
"""

TYPE_CHECKING = False  # not importing `typing` speeds up host startup
if TYPE_CHECKING:
    import signal
    import socket
else:
    import _signal as signal
    import _socket as socket

__all__ = ["signal", "socket"]
