"""Sign a clone's commits with an SSH key that stays with the worker.

The agent and OAH commit without the key. Before a push, each new commit is read from the clone, signed outside it, and
stored again. Only parents and signatures change, so the result of the repository's check command still holds.
"""

import re
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path

from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.command import BASE_REF, OBJECT_ID, SYNCED_REF
from oah.adapters.git.transport import GitTransport
from oah.errors import AgentError

_TIMEOUT_SECONDS = 120
_SHA1_LENGTH = 40
_SIGNATURE = re.compile(rb"(?m)^gpgsig(-sha256)? .*\n( .*\n)*")
_LIST_UNPUSHED = f"""
g rev-list --reverse --topo-order --ignore-missing "$1" --not --remotes=origin {BASE_REF} {SYNCED_REF}
"""


def sign_unpushed(shell: CloneShell, git: GitTransport, key: str, tip: str) -> str:
    """Sign the commits up to `tip` that the server has never had, and return the new tip. No branch is moved."""
    copies: dict[str, str] = {}
    with tempfile.TemporaryDirectory(dir=git.private, prefix="tmp-") as name:
        directory = Path(name)
        (directory / "key").touch(mode=0o600)
        (directory / "key").write_text(key.strip().replace("\r\n", "\n") + "\n")
        for commit in OBJECT_ID.findall(shell.run(_LIST_UNPUSHED, tip)):
            git.progress.raise_if_stopped()
            with tempfile.TemporaryFile(dir=directory) as content:
                shell.run('g cat-file commit "$1"', commit, into=content)
                content.seek(0)
                headers, message = _split(content.read(), copies)
            signature = _sign(directory, headers + message, shell.search_path).strip().replace(b"\n", b"\n ")
            field = b"gpgsig" if len(commit) == _SHA1_LENGTH else b"gpgsig-sha256"
            signed = b"%b%b %b\n%b" % (headers, field, signature, message)
            copies[commit] = shell.run("g hash-object -t commit -w --stdin", stdin=signed)
            if not OBJECT_ID.fullmatch(copies[commit]):
                raise AgentError("git returned an invalid object ID", code="repository_failed")
    return copies.get(tip, tip)


def _split(commit: bytes, copies: Mapping[str, str]) -> tuple[bytes, bytes]:
    """Split a raw commit into its headers and its message.

    The headers lose any signature, and each parent is replaced with its signed copy from `copies`.
    """
    headers, _, message = commit.partition(b"\n\n")
    headers = re.sub(
        rb"(?m)^parent (\w+)$",
        lambda found: b"parent " + copies.get(found[1].decode(), found[1].decode()).encode(),
        _SIGNATURE.sub(b"", headers + b"\n"),
    )
    return headers, b"\n" + message


def _sign(directory: Path, payload: bytes, search_path: str) -> bytes:
    try:
        return subprocess.run(
            ("ssh-keygen", "-q", "-Y", "sign", "-n", "git", "-f", "key"),
            input=payload,
            cwd=directory,
            env={"PATH": search_path},
            capture_output=True,
            start_new_session=True,  # It must not ask for a passphrase on the worker's terminal.
            timeout=_TIMEOUT_SECONDS,
            check=True,
        ).stdout
    except (OSError, subprocess.SubprocessError) as error:
        detail = error.stderr.decode(errors="replace") if isinstance(error, subprocess.CalledProcessError) else error
        raise AgentError(
            f"cannot sign the commits: {' '.join(str(detail).split())[-300:]}",
            code="signing_failed",
            hint="the signing secret must hold an SSH private key without a passphrase, and workers need ssh-keygen",
        ) from None
