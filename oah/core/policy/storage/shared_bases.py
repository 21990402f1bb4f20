"""Name the blobs of bases, which hold the content that a workspace's sessions share.

A *base* is a directory of blobs, `bases/WORKSPACE/SUBJECT/EXPIRY-NONCE`. Workers add packs to it and never change one.
A session *pins* a base before its first snapshot refers to those packs. Collection needs no lock, and does not depend
on clocks for safety, because the two sides act in opposite orders:

* A session writes a blob of its own, then its pin, and then checks that the base still has its marker `open`.
* The collector deletes the marker of an expired base, then the pins of sessions that have no blobs, and then checks
  that no pin is left. Only then does it delete the packs.

A marker is never written again. A fork may pin a closed base, because its source's pin holds that base meanwhile.

A process that finds a pack missing or changed *retires* the base. It deletes the marker, so that no new session joins,
and writes a *damage mark* beside the pack, so that the saves of existing sessions stop referring to that pack.

A timeout or another outage retires no base. A new session does not read its base, which would cost as much as storing a
copy. It can therefore join a base whose damage nobody has found yet, and then needs git for its first restore.
A restore from an intact base never contacts the forge.
"""

import hashlib
import re
from collections.abc import Iterable
from datetime import timedelta

ROOT = "bases/"
MARKER = "open"
PACKS = "packs/"
PINS = "pins/"
CHECKOUTS = "checkouts/"
SETUP_SUBJECT = "setup"
CHECKOUT_LIFETIME = timedelta(days=30)
"""How long new sessions use and extend a repository's base. The next base drops the content of old commits."""
DAMAGE_SUFFIX = ".damaged"
_NAME_SEGMENTS = 4
LOSS_NOTE = ".git/oah-losses"
"""Marks a restored clone whose history is incomplete, and lists the paths that are missing too, as JSON."""
_GIT_STORE = re.compile(r"\.git/(modules/.+/)?(objects(/.+)?|packed-refs)")


def name_subject(workspace_id: str, subject: str) -> str:
    """Return the prefix of a workspace's bases for a repository's URL, or for `SETUP_SUBJECT`."""
    return f"{ROOT}{workspace_id}/{hashlib.sha256(subject.encode()).hexdigest()[:16]}/"


def name_base(subject_prefix: str, *, expires_at: float, nonce: str) -> str:
    """Name a new base. The name is the prefix of its blobs."""
    return f"{subject_prefix}{int(expires_at)}-{nonce}/"


def name_pin(base: str, session_id: str, nonce: str) -> str:
    """Name a new pin. The nonce keeps a collector that has seen an earlier pin from deleting this one."""
    return f"{base}{PINS}{session_id}.{nonce}"


def read_pinning_session(pin: str) -> str:
    """Return the ID of the session that wrote a pin."""
    return pin.rpartition("/")[2].rpartition(".")[0]


def is_shared(pack: str) -> bool:
    """Return whether a pack belongs to a base. Its name is then its whole key."""
    return pack.startswith(ROOT)


def is_from_setup(pack: str) -> bool:
    """Return whether a pack belongs to the base of a cached setup."""
    return is_shared(pack) and pack.startswith(name_subject(pack.split("/")[1], SETUP_SUBJECT))


def is_from_checkout(pack: str) -> bool:
    """Return whether a pack belongs to the base of a repository."""
    return is_shared(pack) and not is_from_setup(pack)


def is_git_store(path: str) -> bool:
    """Return whether a path holds a clone's objects or packed refs, which another clone has in other bytes."""
    return _GIT_STORE.fullmatch(path) is not None


def list_bases(keys: Iterable[str]) -> set[str]:
    """Return the bases to which any of these keys or packs belong."""
    return {"/".join(key.split("/")[:_NAME_SEGMENTS]) + "/" for key in keys if is_shared(key)}


def list_marked_packs(keys: Iterable[str]) -> set[str]:
    """Return the packs that have a damage mark among these keys."""
    return {key.removesuffix(DAMAGE_SUFFIX) for key in keys if key.endswith(DAMAGE_SUFFIX)}


def is_expired(base: str, *, now: float) -> bool:
    """Return whether a base should take no more sessions. A directory with another kind of name never expires."""
    expiry = base.split("/")[-2].partition("-")[0]
    return expiry.isdecimal() and int(expiry) <= now
