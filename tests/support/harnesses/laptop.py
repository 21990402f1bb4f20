"""A user's home and a new git repository, without any OAH server or configuration."""

import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pexpect
import psutil

from oah.cli.supervisor.stack import free_port


def as_shell_job(*words):
    """Return the program and arguments that start `oah` as an interactive shell does, in a job of its own."""
    return "/bin/bash", ["-mc", '"$@"; exit', "bash", str(Path(sys.executable).with_name("oah")), *words]


class Laptop:
    def __init__(self, home):
        self.home, self.repository = home, home / "repo"
        subprocess.run(["git", "init", "-q", self.repository], check=True)
        # With a port of its own, `oah exec` does not contact a server that the developer is running.
        self.env = {"HOME": str(home), "PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "OAH_API_PORT": str(free_port())}
        self.env["XDG_STATE_HOME"] = str(home / ".local/state")  # Also for a server that inherits the test's variables.
        self.options = []
        self.prefix = ()

    def write(self, name, text):
        file = self.home / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def start(self, *arguments, cwd=""):
        command = [*self.prefix, Path(sys.executable).with_name("oah"), "exec", *self.options, *arguments]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        return subprocess.Popen(
            command, cwd=self.repository / cwd, env=self.env, text=True, start_new_session=True, **pipes
        )

    def exec(self, *arguments, input="", code=0, cwd=""):  # noqa: A002
        with self.start(*arguments, cwd=cwd) as process:
            try:
                output = process.communicate(input, timeout=200)
            finally:
                process.terminate()
        assert process.returncode == code, output
        return subprocess.CompletedProcess(arguments, code, *output)

    def type(self, *arguments, answers=()):
        """Run `oah exec` as the foreground job of a terminal, and return what the terminal shows."""
        shown = ""
        options = {"cwd": self.repository, "env": self.env, "encoding": "utf-8", "timeout": 200}
        with pexpect.spawn(*as_shell_job("exec", *arguments), **options) as terminal:
            for answer in answers:
                terminal.expect_exact("answer: ")
                shown += terminal.before
                terminal.sendline(answer)
            shown += terminal.read()
            assert terminal.wait() == 0, shown
        return shown

    def oah(self, *arguments):
        return self.run(*arguments).stdout

    def run(self, *arguments):
        command = [Path(sys.executable).with_name("oah"), *arguments]
        done = subprocess.run(
            command, cwd=self.repository, env=self.env, input="", capture_output=True, text=True, timeout=200
        )
        assert done.returncode == 0, done.stderr
        return done

    def processes(self):
        """Return the command lines of the processes that work below the home."""
        found = (each.info for each in psutil.process_iter(["cwd", "cmdline"]))
        return [each["cmdline"] for each in found if str(self.home) in f"{each['cwd']} {each['cmdline']}"]


def find_servers(laptop):
    """A server's new child has the same command line until it executes its program, so it is left out."""
    found = psutil.process_iter(["cmdline", "ppid"])
    command = ["oah.cli.supervisor.private_main", str(laptop.repository)]
    matching = {each.pid: each for each in found if (each.info["cmdline"] or [])[-2:] == command}
    return [each for each in matching.values() if each.info["ppid"] not in matching]


@contextmanager
def laptop(parent=None):
    with tempfile.TemporaryDirectory(prefix="oah-l-", dir=parent, ignore_cleanup_errors=True) as home:
        yield Laptop(Path(home))
