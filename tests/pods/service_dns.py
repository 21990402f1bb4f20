"""Stand in for cluster DNS and kube-proxy: resolve a Service's name to one of its ready pods.

`node.sh` runs this in its state directory, with the node's address as the argument.
"""

import json
import socket
import ssl
import struct
import sys
import urllib.request
from pathlib import Path

HEADER_BYTES = 12
TYPE_A = 1
FOUND = 0x8180
NO_SUCH_NAME = 0x8183
NAME_OF_QUESTION = 0xC00C


def find_pod(node, labels):
    token = Path("tokens.csv").read_text().partition(",")[0]
    try:
        name, namespace, _, _, _ = labels
        url = f"https://{node}:6443/api/v1/namespaces/{namespace}/endpoints/{name}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, context=ssl.create_default_context(cafile="tls.crt")) as response:
            return json.load(response)["subsets"][0]["addresses"][0]["ip"]
    except OSError, LookupError, ValueError:
        return None


def answer(node, query):
    labels = []
    offset = HEADER_BYTES
    while length := query[offset]:
        labels.append(query[offset + 1 : offset + 1 + length].decode())
        offset += length + 1
    pod = find_pod(node, labels)
    record = b""
    if pod and query[offset + 2] == TYPE_A:
        record = struct.pack("!HHHIH", NAME_OF_QUESTION, TYPE_A, 1, 1, 4) + socket.inet_aton(pod)
    header = query[:2] + struct.pack("!5H", FOUND if pod else NO_SUCH_NAME, 1, bool(record), 0, 0)
    return header + query[HEADER_BYTES : offset + 5] + record


def serve(node):
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((node, 53))
        while True:
            query, peer = server.recvfrom(512)
            server.sendto(answer(node, query), peer)


if __name__ == "__main__":
    serve(sys.argv[1])
