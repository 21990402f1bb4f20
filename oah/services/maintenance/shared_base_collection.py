"""Delete the expired shared bases that no session needs.

`oah.core.policy.storage.shared_bases` explains the order of the steps.
"""

from oah.core.model.storage.artifact import home_archive_prefix
from oah.core.policy.storage import shared_bases as policy
from oah.ports.blobs import Blobs


def list_expired_bases(blobs: Blobs, *, now: float) -> list[str]:
    """Return the sorted names of the shared bases that are too old for new sessions. Raises Unavailable."""
    return sorted(base for base in policy.list_bases(blobs.keys(policy.ROOT)) if policy.is_expired(base, now=now))


def collect_base(blobs: Blobs, base: str, *, dry_run: bool = False) -> bool:
    """Stop new sessions from using a shared base, and delete it unless a session still needs it.

    Returns whether the base was deleted, or would be in a dry run. Raises Unavailable.
    """
    pins = base + policy.PINS
    if dry_run:
        return not any(_is_needed(blobs, pin) for pin in blobs.keys(pins))
    blobs.delete(base + policy.MARKER)
    # A fork may add a pin just before its source loses its blobs, so the pins are listed again.
    while remaining := list(blobs.keys(pins)):
        for pin in remaining:
            if _is_needed(blobs, pin):
                return False
            blobs.delete(pin)
    keys = list(blobs.keys(base))
    if any(key.startswith(pins) for key in keys):  # A listing is not atomic, and another collector may be at work.
        return False
    for key in keys:
        blobs.delete(key)
    return True


def _is_needed(blobs: Blobs, pin: str) -> bool:
    return any(blobs.keys(home_archive_prefix(policy.read_pinning_session(pin))))
