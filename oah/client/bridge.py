"""Run the synchronous client's code on the event loop.

Each call runs in a greenlet. Where the code would block, `await_` hands an awaitable to the calling task and resumes
with its result. No thread is involved, and cancelling the task raises `CancelledError` at that point, so `finally`
blocks run as usual. SQLAlchemy supports asyncio in the same way.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator, Iterator
from functools import wraps
from typing import Any, Concatenate, cast

from greenlet import getcurrent, greenlet

_END = sentinel("_END")


def await_[T](pending: Awaitable[T]) -> T:
    """Wait for an awaitable from code that runs under `run_bridged`."""
    caller = getcurrent().parent
    if caller is None:
        raise RuntimeError("an AsyncClient stream was not closed; use contextlib.aclosing")
    return cast(T, caller.switch(pending))


async def run_bridged[T](function: Callable[[], T]) -> T:
    """Call a function, awaiting whatever it passes to `await_`."""
    call = greenlet(function)
    call.gr_context = getcurrent().gr_context
    result = call.switch()
    while not call.dead:
        try:
            value = await result
        except BaseException as error:  # noqa: BLE001 - raised again inside the function
            result = call.throw(type(error), error, error.__traceback__)
        else:
            result = call.switch(value)
    return cast(T, result)


def awaitable[**P, T](
    method: Callable[Concatenate[Any, P], T],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]:
    """Turn a method of the synchronous client into an async method with the same signature and docstring."""

    @wraps(method)
    async def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await run_bridged(lambda: method(self._sync, *args, **kwargs))

    return call


def iterable[**P, T](
    method: Callable[Concatenate[Any, P], Iterator[T]],
) -> Callable[Concatenate[Any, P], AsyncGenerator[T]]:
    """Derive an asynchronous generator method from one that returns an iterator."""

    @wraps(method)
    async def iterate(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T]:
        items = await run_bridged(lambda: method(self._sync, *args, **kwargs))
        try:
            while (item := await run_bridged(lambda: next(items, _END))) is not _END:
                yield item
        finally:
            if isinstance(items, Generator):
                await run_bridged(items.close)

    return iterate
