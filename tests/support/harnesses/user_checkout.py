"""Apply a session's change to a user's checkout as `oah session apply` does, but without a real server."""

import hashlib

from oah.adapters.git.merge_plan import ApplyRequest
from oah.api.schemas.results import diff_document
from oah.cli.repositories.local_checkout import open_checkout
from oah.cli.repositories.session_change import fetch_change
from oah.core.model.sessions.applies import WHOLE, SessionPatch
from oah.errors import NotFound


class Server:
    """Answers the SDK's calls about one session's diff. A lead's child also has `packs`, one for each series."""

    def __init__(self, blobs, summary, packs=None):
        self._blobs, self._summary, self._packs = blobs, summary, packs

    def runs(self, **_):
        return [{"ended_at": "2026-01-01T00:00:00Z", "diff": None, "session_diff": diff_document(self._summary)}]

    def session_diff(self, _session, *, unapplied=False):
        blob = (self._summary.for_lead if unapplied else self._summary).blob
        return self._blobs.get(blob) if blob else b""

    def session_diff_base(self, _session, *, unapplied=False):
        if self._packs is None:
            raise NotFound("no child")
        return self._packs[unapplied]


def apply_session(server, directory, session_id, *, unapplied=False, is_dry_run=False, **options):
    change = fetch_change(server, session_id, unapplied=unapplied)
    with open_checkout(directory) as checkout:
        for pack in change.packs:
            checkout.add_objects(pack)
        request = ApplyRequest(session_id=session_id, changes=change.changes, series=change.series, **options)
        return checkout.apply(request, is_dry_run=is_dry_run)


def apply_patch(patch, directory, session_id):
    """Apply a patch whose base is not recorded, as by an older worker, and return the conflicts."""
    change = SessionPatch(patch=patch, digest=hashlib.sha256(patch).hexdigest())
    with open_checkout(directory) as checkout:
        return checkout.apply(ApplyRequest(session_id=session_id, changes={WHOLE: change})).conflicts
