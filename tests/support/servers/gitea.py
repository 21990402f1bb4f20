"""Run Gitea on loopback, with HTTP, SSH and LFS."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import uuid
from pathlib import Path

import httpx

from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.samples.git_repos import create_repository, git
from tests.support.servers.conda import conda_bin

NOBODY = 65534
CONFIG = """
[server]
HTTP_ADDR=127.0.0.1
HTTP_PORT={port}
ROOT_URL=http://127.0.0.1:{port}/
START_SSH_SERVER=true
BUILTIN_SSH_SERVER_USER=git
SSH_LISTEN_HOST=127.0.0.1
SSH_PORT={ssh_port}
SSH_SERVER_HOST_KEYS={directory}/host
LFS_START_SERVER=true
OFFLINE_MODE=true
[database]
DB_TYPE=sqlite3
SQLITE_TIMEOUT=30000
SQLITE_JOURNAL_MODE=WAL
[security]
INSTALL_LOCK=true
[webhook]
ALLOWED_HOST_LIST=loopback
[cron.update_checker]
ENABLED=false
"""


class Gitea:
    """The server as its user `bot` sees it."""

    def __init__(self, directory, port, ssh_port, token, spawn):
        self.directory, self.token, self._spawn, self._process = directory, token, spawn, None
        self.url, self.ssh_url = f"http://127.0.0.1:{port}", f"ssh://git@127.0.0.1:{ssh_port}"
        self.known_hosts = f"[127.0.0.1]:{ssh_port} {(directory / 'host.pub').read_text()}"
        headers = {"Authorization": f"token {token}"}
        self.http = httpx.Client(base_url=f"{self.url}/api/v1", headers=headers, timeout=120, trust_env=False)

    def start(self):
        def is_ready():
            with contextlib.suppress(httpx.HTTPError):
                return self.call("GET", "/user")

        self._process = self._spawn()
        eventually(is_ready, within=120, every=0.2, description="Gitea answers")

    def stop(self, number=signal.SIGTERM):
        if self._process is not None:
            self._process.send_signal(number)
            self._process.wait()

    def call(self, method, path, **body):
        return self.http.request(method, path, json=body or None).raise_for_status().json()

    def create(self, files):
        """Create a private repository with one commit."""
        return HostedRepository(self, files)

    def add_ssh_key(self):
        """Give `bot` a new key, and return its private part."""
        path = generate_key(self.directory / uuid.uuid4().hex)
        self.call("POST", "/user/keys", title=path.name, key=path.with_suffix(".pub").read_text())
        return path.read_text()


class HostedRepository:
    """A repository on the server. `clone` is a person's copy of it."""

    def __init__(self, server, files):
        self.server, self.name = server, f"r{uuid.uuid4().hex[:8]}"
        self.url = server.call("POST", "/user/repos", name=self.name, private=True)["clone_url"]
        self.clone = create_repository(server.directory / "clones" / self.name, files)
        self.git("remote", "add", "origin", self.url.replace("//", f"//bot:{server.token}@"))
        self.git("push", "-q", "origin", "main")
        eventually(lambda: not server.call("GET", f"/repos/bot/{self.name}")["empty"], within=60, every=0.1)

    def git(self, *arguments):
        return git(self.clone, *arguments).strip()

    def pull_requests(self):
        return self.server.call("GET", f"/repos/bot/{self.name}/pulls?state=all&limit=50")

    def commits(self, session):
        """Return the subjects on a session's branch, newest first."""
        self.git("fetch", "-q")
        return self.git("log", "--format=%s", f"main..origin/oah/{session}").splitlines()

    def changes(self, session):
        """Return the content of each file that differs on a session's branch."""
        self.git("fetch", "-q")
        names = self.git("diff", "--name-only", f"main...origin/oah/{session}").splitlines()
        return {name: self.git("show", f"origin/oah/{session}:{name}") for name in names}

    def push_as_person(self, branch, name, text):
        self.git("fetch", "-q")
        self.git("checkout", "-q", "--detach", f"origin/{branch}")
        (self.clone / name).write_text(text)
        self.git("add", name)
        self.git("commit", "-qm", f"Edit {name}")
        self.git("push", "-q", "origin", f"HEAD:{branch}")


def generate_key(path):
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", path], check=True)
    return path


@contextlib.contextmanager
def gitea_server():
    """Start Gitea as another user, because it refuses root."""
    with tempfile.TemporaryDirectory(prefix="oah-gitea-", ignore_cleanup_errors=True) as name:
        directory, port, ssh_port = Path(name), free_port(), free_port()
        (directory / "app.ini").write_text(CONFIG.format(port=port, ssh_port=ssh_port, directory=directory))
        for path in (directory, directory / "app.ini", generate_key(directory / "host")):
            os.chown(path, NOBODY, NOBODY)
        gitea = [shutil.copy(conda_bin("gitea") / "gitea", directory), "-w", name, "-c", f"{name}/app.ini"]
        env = {"HOME": name, "USER": "nobody", "PATH": "/usr/bin:/bin"}
        options = {"user": NOBODY, "group": NOBODY, "cwd": name, "env": env, "text": True}
        subprocess.check_output([*gitea, "migrate"], **options)
        user = "--username bot --password test-password --email bot@example.test --must-change-password=false"
        created = subprocess.check_output(
            [*gitea, "admin", "user", "create", *user.split(), "--access-token"], **options
        )
        token = next(word for word in created.split() if len(word) == 40 and word.isalnum())

        def spawn():
            return subprocess.Popen([*gitea, "web"], stdout=subprocess.DEVNULL, **options)

        server = Gitea(directory, port, ssh_port, token, spawn)
        try:
            server.start()
            yield server
        finally:
            server.http.close()
            server.stop(signal.SIGKILL)
