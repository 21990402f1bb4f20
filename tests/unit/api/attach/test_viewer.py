"""Tests for keyboard takeover and key routing in writable terminal views."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
from starlette.websockets import WebSocketState

from oah.api.attach import viewer
from oah.api.attach.fanout import TerminalFanout
from oah.core.dialogue.frames import Frame, Note, decoded
from oah.core.model.ids import SessionId, WorkspaceId
from oah.errors import Conflict
from tests.support import eventually

GRANTED = Note("granted", {"by": "ann", "before": "bob"})


class Socket:
    """Fake browser WebSocket."""

    client_state = application_state = WebSocketState.CONNECTED

    def __init__(self) -> None:
        self.typed: asyncio.Queue[bytes] = asyncio.Queue()
        self.sent_notes: list[Note] = []
        self.reads = asyncio.Event()
        self.reads.set()
        self.pieces = 0
        self.code = 0

    async def receive(self) -> Mapping[str, Any]:
        return {"type": "websocket.receive", "bytes": await self.typed.get()}

    async def send_bytes(self, data: bytes) -> None:
        self.pieces += 1
        await self.reads.wait()

    async def send_text(self, text: str) -> None:
        note = decoded(text)
        assert isinstance(note, Note)
        self.sent_notes.append(note)

    async def close(self, code: int, reason: str) -> None:
        self.code = code

    def refused(self) -> list[str]:
        return [note.data["code"] for note in self.sent_notes if note.type == "refused"]


class FakeWorkerConnection:
    """Worker connection that yields queued frames and records keystrokes."""

    def __init__(self) -> None:
        self.frames: asyncio.Queue[Frame | None] = asyncio.Queue()
        self.frames.put_nowait(GRANTED)
        self.keyed: list[bytes] = []

    async def receive(self) -> Frame | None:
        return await self.frames.get()

    async def send_keys(self, data: bytes) -> None:
        self.keyed.append(data)


class ViewHarness:
    """A view of run_1 with fake dependencies."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, takeover: bool = False) -> None:
        self.socket, self.line = Socket(), FakeWorkerConnection()
        self.requests: list[bool] = []
        self.taken = False
        monkeypatch.setattr(viewer, "locate_terminal", lambda *_: object())
        quiet: Callable[..., int] = lambda *_, **__: 1  # noqa: E731
        context = SimpleNamespace(
            lines=SimpleNamespace(open_input=self._keyboard),
            store=SimpleNamespace(owners=None, terminal_audit=SimpleNamespace(record_writer_event=quiet)),
            broker=SimpleNamespace(publish_event_hints=quiet),
            telemetry=SimpleNamespace(count=quiet),
        )
        self.room = TerminalFanout(cast(Any, context), SessionId("s"))
        self.room.connected = True
        self.bind("run_1", 0)
        rooms = SimpleNamespace(closing=False, adjust_viewer_count=quiet)
        run = SimpleNamespace(id="run_1")
        options = viewer.ViewerOptions(
            run=cast(Any, run), workspace_id=WorkspaceId("w"), by="ann", write=True, takeover=takeover
        )
        woken = asyncio.Event()
        self.room.viewers.add(woken)
        self.view = viewer.TerminalViewer(
            cast(Any, self.socket), cast(Any, context), cast(Any, rooms), self.room, woken, options
        )

    def bind(self, run_id: str, offset: int) -> None:
        self.room.notes["bound"] = Note("bound", {"run_id": run_id, "attempt": 1, "offset": offset})

    @asynccontextmanager
    async def _keyboard(self, place: object, *, by: str, takeover: bool) -> AsyncIterator[FakeWorkerConnection]:
        self.requests.append(takeover)
        if self.taken and not takeover:
            raise Conflict("bob is typing", code="writer_present")
        yield self.line

    async def until(self, condition: Callable[[], object]) -> None:
        await asyncio.to_thread(eventually, condition, within=20)


def run(play: Coroutine[Any, Any, None]) -> None:
    asyncio.run(play)


def test_reconnecting_writer_does_not_repeat_takeover(monkeypatch: pytest.MonkeyPatch) -> None:
    async def play() -> None:
        harness = ViewHarness(monkeypatch, takeover=True)
        task = asyncio.create_task(harness.view.run())
        await harness.until(lambda: any(note.type == "granted" for note in harness.socket.sent_notes))
        harness.taken = True
        harness.line.frames.put_nowait(None)  # disconnect; another writer now has the keyboard
        async with asyncio.timeout(20):
            await task
        assert harness.requests == [True, False]
        assert harness.socket.refused() == ["writer_present"]
        assert harness.socket.code == viewer.WRITER_PRESENT

    run(play())


def test_lagging_writer_cannot_type_into_next_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async def play() -> None:
        harness = ViewHarness(monkeypatch)
        harness.view._generation, harness.view._offset = harness.room.generation, 0
        harness.room.buffer.append(b"x")
        task = asyncio.create_task(harness.view.run())
        await harness.until(lambda: harness.view._write_connection is not None and harness.view._offset == 1)
        harness.socket.typed.put_nowait(b"for this run")
        await harness.until(lambda: harness.line.keyed)
        harness.socket.reads.clear()  # the reader lags while the terminal moves to the next run
        harness.room.buffer.append(b"y" * 200_000)
        harness.bind("run_2", 200_001)
        before = harness.socket.pieces
        harness.room.wake()
        await harness.until(lambda: harness.socket.pieces > before)
        assert harness.view._has_terminal
        harness.socket.typed.put_nowait(b"rm -r .")
        await harness.until(harness.socket.typed.empty)
        for _ in range(10):
            await asyncio.sleep(0)
        harness.socket.reads.set()
        await harness.until(harness.socket.refused)
        assert (harness.line.keyed, harness.socket.refused()) == ([b"for this run"], ["not_writing"])
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    run(play())
