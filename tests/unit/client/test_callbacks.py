"""The timeout of `execute` also bounds its callbacks."""

import asyncio
import time

import pytest

from oah.client.async_transport import _finish_by
from oah.client.callbacks import Callbacks
from oah.client.patience import TIMEOUT_MESSAGE


def test_approval_after_the_timeout_is_not_sent():
    sent = []
    question = {"number": 1, "answered": False}
    callbacks = Callbacks(
        on_text=None,
        on_restart=None,
        on_question=lambda _: "yes",
        deadline=time.monotonic(),
        resolve=lambda result, _: result,
        read_run=lambda: {"question": question},
        send_input=lambda answer, **_: sent.append(answer),
    )
    with pytest.raises(TimeoutError):
        callbacks.handle({"type": "run.waiting_tool", "data": {"question": question}})
    assert sent == []


def test_async_callback_is_cancelled_at_the_timeout():
    with pytest.raises(TimeoutError) as caught:
        asyncio.run(_finish_by(asyncio.Event().wait(), time.monotonic()))
    assert caught.value.args == (TIMEOUT_MESSAGE,)
