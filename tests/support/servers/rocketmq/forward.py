"""Forward the connections of an inherited socket to a port in this network namespace: `forward.py FD PORT`."""

import socket
import sys
import threading
from contextlib import suppress


def copy(source, target):
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(1 << 16):
            target.sendall(data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def serve(client):
    with client, suppress(OSError), socket.create_connection(("127.0.0.1", int(sys.argv[2]))) as server:
        replies = threading.Thread(target=copy, args=(server, client))
        replies.start()
        copy(client, server)
        replies.join()


if __name__ == "__main__":
    listener = socket.socket(fileno=int(sys.argv[1]))
    while True:
        threading.Thread(target=serve, args=(listener.accept()[0],)).start()
