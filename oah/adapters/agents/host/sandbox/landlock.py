"""Restrict the calling process with Landlock, which needs no privileges and no namespaces.

Landlock can only grant access to whole trees. To hide a path, everything beside it and beside its ancestors is granted.
The ancestors themselves therefore accept no new entries. Listing directories is not restricted.
"""

import os
import stat
import struct

from oah.adapters.agents.host.libc import PR_SET_NO_NEW_PRIVS, call, prctl
from oah.adapters.agents.host.sandbox.session_roots import open_exact

TRUNCATE_ABI, SIGNALS_ABI, SOCKETS_ABI = 3, 6, 9
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_QUERY_VERSION, _PATH_BENEATH, _SCOPE_SIGNAL = 1, 1, 2
_EXECUTE, _WRITE_FILE, _READ_FILE, _TRUNCATE, _RESOLVE_UNIX = 1, 2, 4, 1 << 14, 1 << 16
_CHANGE_ENTRIES = 0x3FF0
"""Remove, create and move directory entries. Moving needs ABI 2, so ABI 1 rejects the ruleset."""


def abi_version() -> int:
    """Return the kernel's Landlock version, or 0 if Landlock is unavailable."""
    try:
        return call("syscall", _CREATE_RULESET, None, 0, _QUERY_VERSION)
    except OSError:
        return 0


def restrict_signals() -> None:
    """Allow signals only within this process tree, if the kernel can. Mounting in nested sandboxes still works."""
    if abi_version() >= SIGNALS_ABI:
        _enforce(_create_ruleset(0, _SCOPE_SIGNAL))


def restrict_paths(rules: dict[str, str]) -> None:
    """Apply the rules, and restrict signals if the kernel can. Raises OSError."""
    abi = abi_version()
    rights = _EXECUTE | _WRITE_FILE | _READ_FILE | _CHANGE_ENTRIES
    rights |= (_TRUNCATE if abi >= TRUNCATE_ABI else 0) | (_RESOLVE_UNIX if abi >= SOCKETS_ABI else 0)
    ruleset = _create_ruleset(rights, _SCOPE_SIGNAL if abi >= SIGNALS_ABI else 0)
    hidden = [path for path, access in rules.items() if access in ("hidden", "sealed")]
    for path, access in {"/": "write", **rules}.items():
        _grant(ruleset, path, rights if access == "write" else _EXECUTE | _READ_FILE, hidden)
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    _enforce(ruleset)


def _grant(ruleset: int, path: str, rights: int, hidden: list[str]) -> None:
    if path in hidden:
        return
    prefix = os.path.join(path, "")
    if any(each.startswith(prefix) for each in hidden):
        for name in os.listdir(path) if os.access(path, os.R_OK) else ():
            if not os.path.islink(prefix + name):
                _grant(ruleset, prefix + name, rights, hidden)
    elif (descriptor := open_exact(path)) is not None:
        if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            rights &= ~_CHANGE_ENTRIES
        call("syscall", _ADD_RULE, ruleset, _PATH_BENEATH, struct.pack("=Qi", rights, descriptor), 0)
        os.close(descriptor)


def _create_ruleset(rights: int, scopes: int) -> int:
    attributes = struct.pack("=QQQ", rights, 0, scopes)
    return call("syscall", _CREATE_RULESET, attributes, len(attributes), 0)


def _enforce(ruleset: int) -> None:
    call("syscall", _RESTRICT_SELF, ruleset, 0)
    os.close(ruleset)
