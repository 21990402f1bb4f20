"""A Git LFS server on loopback that serves fixed files."""

import contextlib
import hashlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def format_pointer(content):
    digest = hashlib.sha256(content).hexdigest()
    return f"version https://git-lfs.github.com/spec/v1\noid sha256:{digest}\nsize {len(content)}\n"


@contextlib.contextmanager
def lfs_server(*contents):
    """Yield the server's URL."""
    files = {hashlib.sha256(each).hexdigest(): each for each in contents}

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            wanted = json.loads(self.rfile.read(int(self.headers["content-length"])))["objects"]
            objects = [{**each, "actions": {"download": {"href": f"{url}/{each['oid']}"}}} for each in wanted]
            self.answer(json.dumps({"objects": objects}).encode())

        def do_GET(self):
            self.answer(files[self.path.rpartition("/")[2]])

        def answer(self, body):
            self.send_response(200)
            self.send_header("content-type", "application/vnd.git-lfs+json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}/lfs"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield url
        finally:
            server.shutdown()
