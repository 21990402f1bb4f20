"""A mock of the hosted providers. It serves their paths and framing, and takes its answers from the mock model."""

import base64
import json
import re
import struct
import threading
import zlib
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import unquote

import httpx

from oah.adapters.mock_model import MODEL, TOKENS, mock_model

EVENT_STREAM = "application/vnd.amazon.eventstream"
_MODEL_IN_PATH = re.compile(r"/model/(.+)/invoke|/models/(.+):\w*[rR]awPredict")
_RECORDED_HEADERS = ("authorization", "x-api-key", "api-key", "x-team")


class Call(NamedTuple):
    path: str
    model: str
    headers: dict
    body: str


def encode_frame(headers, document):
    """Encode one message of an AWS event stream."""
    head = b"".join(
        bytes([len(name)]) + name.encode() + struct.pack("!BH", 7, len(value)) + value.encode()
        for name, value in {":content-type": "application/json", **headers}.items()
    )
    payload = json.dumps(document).encode()
    lengths = struct.pack("!II", len(head) + len(payload) + 16, len(head))
    message = lengths + struct.pack("!I", zlib.crc32(lengths)) + head + payload
    return message + struct.pack("!I", zlib.crc32(message))


def encode_chunk(event):
    """Wrap one of Anthropic's events as Bedrock does."""
    payload = {"bytes": base64.b64encode(json.dumps(event).encode()).decode()}
    return encode_frame({":message-type": "event", ":event-type": "chunk"}, payload)


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *args):
        pass

    def do_GET(self):
        self.server.probes.append(self.path)
        self._send(404, "application/json", b"{}")

    do_CONNECT = do_HEAD = do_GET

    def do_POST(self):
        text = self.rfile.read(int(self.headers["content-length"] or 0)).decode()
        body = json.loads(text or "{}")
        in_path = _MODEL_IN_PATH.search(self.path)
        model = unquote(in_path[1] or in_path[2]) if in_path else body.get("model", "")
        headers = {name: self.headers[name] for name in _RECORDED_HEADERS if self.headers[name]}
        self.server.calls.append(Call(self.path, model, headers, text))
        is_framed = self.path.endswith("/invoke-with-response-stream")
        url = self.server.model.url + ("/messages" if in_path else self.path)
        answer = self.server.http.post(url, json=body | {"stream": True} if is_framed else body)
        content = answer.text.replace(f'"{MODEL}"', json.dumps(model))
        content = content.replace(f'"input_tokens": {TOKENS}', f'"input_tokens": {self.server.input_tokens}')
        if is_framed and answer.is_success:
            events = map(json.loads, re.findall("(?m)^data: (.*)", content))
            self._send(200, EVENT_STREAM, b"".join(map(encode_chunk, events)))
        else:
            self._send(answer.status_code, answer.headers["content-type"], content.encode())

    def _send(self, status, content_type, content):
        with suppress(ConnectionError):
            self.send_response(status)
            self.send_header("content-type", content_type)
            self.send_header("content-length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)


@contextmanager
def mock_cloud():
    """Record model requests in `calls`, and other requests in `probes`. Each response reports `input_tokens`."""
    with (
        mock_model() as model,
        httpx.Client(trust_env=False, verify=False, timeout=60) as http,
        ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server,
    ):
        server.model = model
        server.http = http
        server.calls = []
        server.probes = []
        server.input_tokens = TOKENS
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
