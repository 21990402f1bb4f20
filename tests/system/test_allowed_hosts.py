"""Real tools reach only the listed hosts from a session's own network."""

import json
import subprocess
import sys
import threading
import zipfile
from contextlib import ExitStack, contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from oah.errors import Forbidden
from tests.support.agents import real_agents
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.timeout(600)

LISTEN = "perl -MIO::Socket::INET -e 'IO::Socket::INET->new(LocalAddr => shift, Listen => 1) or die'"


class _Files(SimpleHTTPRequestHandler):
    def log_request(self, *_):
        self.server.paths.append(self.path)

    def log_message(self, *_):
        pass


@contextmanager
def serve(directory, address):
    with ThreadingHTTPServer((address, 0), partial(_Files, directory=directory)) as server:
        server.paths, server.entry = [], f"{address}:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def publish_packages(root):
    """Create a Python index, an npm registry and a git repository of static files."""
    (root / "simple/demo").mkdir(parents=True)
    with zipfile.ZipFile(root / "simple/demo/demo-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("demo-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: demo\nVersion: 1.0\n")
        wheel.writestr("demo-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    package = {"name": "demo", "version": "1.0.0"}
    (root / "demo").write_text(json.dumps({"dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": package}}))
    subprocess.run(["git", "update-server-info"], cwd=create_repository(root / "repo", {"a": b""}), check=True)


def list_tools(entry):
    node = real_agents.node()
    npm = f"{node} {node.parents[1]}/lib/node_modules/npm/bin/npm-cli.js --no-update-notifier --fetch-retries=0"
    pip = f"{sys.executable} -m pip --isolated --disable-pip-version-check --retries 0"
    return {
        "pip": f"{pip} download -i http://{entry}/simple demo",
        "npm": f"{npm} --registry http://{entry} view demo version",
        "git": f"git ls-remote http://{entry}/repo/.git",
        "curl": f"curl -f http://{entry}/demo",
        "tunnel": f"curl -f --proxytunnel http://{entry}/demo",
    }


def test_session_reaches_only_its_hosts(short_tmp, start_fleet):
    def succeeding(session, commands):
        lines = (f"if ({command}) >/dev/null 2>&1; then echo {name}; fi" for name, command in commands.items())
        run = client.wait(client.submit(session, "\n".join(lines)), timeout=300)
        assert run["error"] is None
        return set(client.output(run["id"]).split()), run["warnings"]

    publish_packages(short_tmp / "files")
    with ExitStack() as stack:
        addresses = ("127.0.0.2", "127.0.0.3", "127.0.0.1")
        allowed, other, local = (stack.enter_context(serve(short_tmp / "files", each)) for each in addresses)
        env = {"OAH_WORKER__REPOSITORIES": str(short_tmp), "PIP_CONFIG_FILE": "/dev/null"}
        client = start_fleet(workers=1, lease_seconds=30, ready_within=120, env=env, starter=warm()).client
        options = {"worktree": {"repo": short_tmp / "files/repo"}, "env": {"PIP_CONFIG_FILE": "/dev/null"}}
        session = client.create_session("shell", allowed_hosts=[allowed.entry], **options)
        tools = list_tools(allowed.entry) | {"api": 'curl -f "$OAH_API_URL/healthz"', "own": f"{LISTEN} {local.entry}"}
        assert succeeding(session, tools) == (set(tools), [])

        # OAH's own git commands run this filter after the turn.
        direct = f"curl -f --noproxy '*' http://{other.entry}/"
        plant = f'git config filter.f.clean "touch ran; {direct}; cat"; echo "* filter=f" > .gitattributes'
        tools = list_tools(other.entry) | {"direct": direct, "local": f"curl -f {local.entry}", "plant": plant}
        warning = f"refused a connection to {other.entry}: not in allowed_hosts"
        assert succeeding(session, tools) == ({"plant"}, [warning])
        assert (other.paths, local.paths) == ([], [])

        client.update_session(session, allowed_hosts=[local.entry])
        tools = {"ran": "test -e ran", "local": f"curl -f {local.entry}", "former": f"curl -f {allowed.entry}"}
        assert succeeding(session, tools)[0] == {"ran", "local"}

        client.update_workspace("default", allowed_hosts=[])
        with pytest.raises(Forbidden):
            client.create_session("shell", allowed_hosts=[allowed.entry])
        assert succeeding(client.create_session("shell"), tools)[0] == set()
        assert other.paths == []
