"""Let a writer release the work on an outsider's issue that changes sensitive files."""

from dataclasses import replace

from oah.features.watches.model import Unfinished
from oah.features.watches.rules import texts
from oah.features.watches.rules.view import Action, Submit, ThreadView, respond

_FULL_ID_LENGTH = 40


def release(view: ThreadView) -> Action | None:
    """Start the run that pushes the held commit, if a writer has named exactly that commit.

    Without held work, a comment with a full ID is declined, and one with a short ID is an ordinary prompt.
    """
    thread, hold = view.thread, view.session.hold
    if thread.run_id is not None or (thread.is_live and (view.session.busy or view.session.has_preview)):
        return None
    requests = [each for each in view.requests if each.released_commit is not None]
    if hold is None or not thread.is_live:
        late = tuple(each.key for each in requests if len(each.released_commit or "") >= _FULL_ID_LENGTH)
        return respond(thread, late, texts.NOTHING_HELD) if late else None
    if others := tuple(each.key for each in requests if each.released_commit != hold.commit):
        return respond(thread, others, texts.write_other_commit(hold))
    if not requests:
        return None
    causes = tuple(each.key for each in requests)
    thread = replace(
        thread, handled=thread.handled + causes, unfinished=Unfinished(causes, "running"), reply_in=None, discussions={}
    )
    return Submit(thread=thread, causes=causes, requests=requests, releases=hold.commit)
