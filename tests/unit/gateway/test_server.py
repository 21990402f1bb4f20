import socket
from types import SimpleNamespace

from oah.gateway.server import TCP_NOTSENT_LOWAT, WRITE_HIGH_WATER, configure_socket


def test_kernel_buffers_little_unsent_data_whatever_the_build_of_python():
    with socket.socket() as raw:
        configure_socket(SimpleNamespace(get_extra_info={"socket": raw}.get))
        assert raw.getsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT) == WRITE_HIGH_WATER
