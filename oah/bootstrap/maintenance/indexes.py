"""Declare the leader's duty that builds the indexes of an upgraded database."""

from datetime import timedelta

from oah.ports.store.store import Store
from oah.runtime.duties import Duty, DutyThread
from oah.runtime.loop import Backoff

_RETRY = timedelta(minutes=1)
_RECHECK = timedelta(days=1)


def declare_index_duties(store: Store) -> list[Duty]:
    """Declare the leader's duty that builds the missing lookup indexes.

    A deployment that never runs `oah db upgrade` gets its indexes in this way.
    """
    thread = DutyThread("indexes", wakes_on_gain=True, backoff=Backoff(_RETRY, 10 * _RETRY))
    return [Duty("build_indexes", lambda _: _RECHECK if store.build_indexes() else None, every=_RETRY, thread=thread)]
