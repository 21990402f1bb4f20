"""The SSH client accepts the system's configuration in the sandbox of an ordinary user."""

import subprocess
import sys

PROGRAM = """
import os
from oah.adapters.agents.host.sandbox.confine import confine
confine("user namespaces", {}, 65534, 65534, parent=-1)
os.execv("/usr/bin/ssh", ["ssh", "-G", "git.test"])
"""
PREPARE = """
mount -t tmpfs -o mode=755 etc /etc/ssh && cd /etc/ssh && mkdir ssh_config.d &&
echo 'Include /etc/ssh/ssh_config.d/*.conf' > ssh_config &&
echo 'Include policy' > linked && ln -s ../linked ssh_config.d/20-linked.conf &&
echo 'Port 2222' > policy && cd / && exec "$@"
"""


def test_client_reads_included_files_that_belong_to_root():
    command = ["unshare", "--mount", "sh", "-c", PREPARE, "sh", sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, input="", capture_output=True, text=True, check=False, umask=0o022)
    assert "port 2222" in done.stdout.splitlines(), done.stderr
