"""Serve the packages `first` and `second` to the package managers of Python, Node.js, Rust and Go, from loopback.

Each package has a `NAME` that holds its name. The index sends no caching headers.
"""

import base64
import contextlib
import hashlib
import io
import json
import shutil
import subprocess
import tarfile
import threading
import zipfile
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

from tests.support.servers.conda import conda_bin

NAMES = ("first", "second")
_PYTHON_TOOLS = ("hatchling", "editables", "poetry-core", "pytest", "colorama")


def toolchains():
    """Install the package managers, and return their directory."""
    return conda_bin("uv", "poetry", "pip", "nodejs", "pnpm", "rust", "go-nocgo", for_all_users=True)


def download_python_tools():
    """Return the directory with the wheels of the real build backends and of pytest."""
    wheels = toolchains().parent / "wheels" / "+".join(_PYTHON_TOOLS)
    if not (wheels / ".complete").exists():
        command = [toolchains() / "python", "-m", "pip", "download", "-q", "--only-binary=:all:", "-d", wheels]
        subprocess.run([*command, *_PYTHON_TOOLS], check=True)
        (wheels / ".complete").touch()
    return wheels


class _Files(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


@contextlib.contextmanager
def package_index(root, address):
    """Yield the index's `HOST:PORT`. A session reaches it only through its list of hosts."""
    with ThreadingHTTPServer((address, 0), partial(_Files, directory=root)) as server:
        host = f"{address}:{server.server_port}"
        for wheel in download_python_tools().glob("*.whl"):
            project = root / "simple" / wheel.name.partition("-")[0].replace("_", "-").lower()
            project.mkdir(parents=True)
            shutil.copy(wheel, project)
        for name in NAMES:
            for path, content in (_wheel(name) | _npm(name, host) | _crate(name, host) | _module(name)).items():
                (root / path).parent.mkdir(parents=True, exist_ok=True)
                (root / path).write_bytes(content if isinstance(content, bytes) else content.encode())
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield host
        finally:
            server.shutdown()


def _wheel(name):
    files = {
        f"{name}.py": f"NAME = '{name}'\n",
        f"{name}-1.0.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: 1.0\n",
        f"{name}-1.0.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    record = f"{name}-1.0.dist-info/RECORD"
    files[record] = "".join(f"{path},,\n" for path in (*files, record))
    return {f"simple/{name}/{name}-1.0-py3-none-any.whl": _zip(files)}


def _npm(name, host):
    package = {"name": name, "version": "1.0.0"}
    archive = _tar({"package/package.json": json.dumps(package), "package/index.js": f"exports.NAME = '{name}'\n"})
    digest = base64.b64encode(hashlib.sha512(archive).digest()).decode()
    path = f"tarballs/{name}-1.0.0.tgz"
    version = {**package, "dist": {"tarball": f"http://{host}/{path}", "integrity": f"sha512-{digest}"}}
    listing = {"name": name, "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": version}}
    return {path: archive, f"npm/{name}": json.dumps(listing | {"time": {"1.0.0": "2020-01-01T00:00:00Z"}})}


def _crate(name, host):
    manifest = f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2021"\n'
    source = f'pub const NAME: &str = "{name}";\n'
    archive = _tar({f"{name}-1.0.0/Cargo.toml": manifest, f"{name}-1.0.0/src/lib.rs": source})
    entry = {"name": name, "vers": "1.0.0", "deps": [], "features": {}, "cksum": hashlib.sha256(archive).hexdigest()}
    return {
        "cargo/config.json": json.dumps({"dl": f"http://{host}/crates"}),
        f"cargo/{name[:2]}/{name[2:4]}/{name}": json.dumps(entry),
        f"crates/{name}/1.0.0/download": archive,
    }


def _module(name):
    module = f"example.test/{name}"
    files = {"go.mod": f"module {module}\n", "name.go": f'package {name}\n\nconst NAME = "{name}"\n'}
    return {
        f"go/{module}/@v/list": "v1.0.0\n",
        f"go/{module}/@v/v1.0.0.info": '{"Version": "v1.0.0"}',
        f"go/{module}/@v/v1.0.0.mod": files["go.mod"],
        f"go/{module}/@v/v1.0.0.zip": _zip({f"{module}@v1.0.0/{path}": text for path, text in files.items()}),
    }


def _zip(files):
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for path, text in files.items():
            archive.writestr(path, text)
    return content.getvalue()


def _tar(files):
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:gz") as archive:
        for path, text in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))
    return content.getvalue()
