"""Write a file so that a reader sees either its old or its new content."""

import os
import secrets
import string
from collections.abc import Callable
from pathlib import Path

_MAX_NAME_PREFIX = 55
"""Characters of the target's name that a draft's name repeats. At four bytes each, the result fits in 255 bytes."""


def write_atomic(
    path: Path,
    content: str | bytes,
    *,
    mode: int = 0o666,
    durable: bool = True,
    overwrite: bool = True,
    prepare: Callable[[int], object] | None = None,
) -> None:
    """Write a hidden draft beside `path`, and then give it that name. A link at `path` is replaced, not followed.

    Args:
        path: The target. Its directory must exist.
        content: Bytes, or text to store as UTF-8.
        mode: The permissions, before the umask.
        durable: Flush the content to the disk first. Without that, a power failure can leave an empty file.
        overwrite: If false, an existing file is kept and FileExistsError is raised. This needs hard links.
        prepare: Called with the draft's descriptor before the rename, for example to change its owner.

    Raises:
        OSError: The target is unchanged, and the draft is removed.
    """
    data = content.encode() if isinstance(content, str) else content
    draft = _name_draft(path)
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "wb") as file:
            if prepare is not None:
                prepare(descriptor)
            file.write(data)
            file.flush()
            if durable:
                os.fsync(descriptor)
        if overwrite:
            draft.replace(path)
            return
        os.link(draft, path)
    except BaseException:
        draft.unlink(missing_ok=True)
        raise
    draft.unlink()


def _name_draft(path: Path) -> Path:
    """Return the path of a hidden temporary file beside `path`.

    Its name starts with the target's and has a suffix without digits, so that the cleanup of a session finds its
    drafts.
    """
    suffix = "".join(string.ascii_lowercase[byte % 26] for byte in secrets.token_bytes(12))
    return path.with_name(f".{path.name.lstrip('.')[:_MAX_NAME_PREFIX]}.partial-{suffix}")
