"""Ways to wait in an asyncio loop, for mining, the gateway and the web server."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress


async def wait_until(event: asyncio.Event, seconds: float) -> bool:
    """Return whether the event was set in time."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):  # `wait_for` would make a task each time
            await event.wait()
    return event.is_set()


async def in_daemon_thread[T](function: Callable[[], T]) -> T:
    """Like `asyncio.to_thread`, but a call that blocks for minutes does not delay the exit of the process."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - raised in the caller
            future.set_exception(error)

    threading.Thread(target=run, name="zlb-blocking-call", daemon=True).start()
    return await asyncio.wrap_future(future)


async def run_until[T](stopping: asyncio.Event, work: Coroutine[object, object, T]) -> T | None:
    """Return the result of `work`, or cancel it and return None once `stopping` is set."""
    task, stopped = asyncio.create_task(work), asyncio.create_task(stopping.wait())
    await asyncio.wait((task, stopped), return_when=asyncio.FIRST_COMPLETED)
    stopped.cancel()
    task.cancel()
    await asyncio.wait((task,))
    return None if task.cancelled() else task.result()
