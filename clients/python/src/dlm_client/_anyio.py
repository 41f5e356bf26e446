"""Keeps threads that wait for a lock from using up the thread pool of FastAPI and Starlette.

FastAPI runs a synchronous dependency and then the handler as separate jobs in AnyIO's pool of 40 threads. If 40
dependencies waited there for a lock, its holder would never get a thread for its handler.
"""

import asyncio
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager


def pool_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop in whose AnyIO pool the caller runs, if any."""
    worker = threading.current_thread()
    return getattr(worker, "loop", None) if type(worker).__module__ == "anyio._backends._asyncio" else None


@contextmanager
def extra_thread(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Raise the pool's limit by one during the block. This never waits for the loop, which may be blocked."""
    _schedule_resize(loop, 1)
    try:
        yield
    finally:
        _schedule_resize(loop, -1)


def _schedule_resize(loop: asyncio.AbstractEventLoop, change: int) -> None:
    async def resize() -> None:  # AnyIO finds its pool only from within a task
        limiter = sys.modules["anyio.to_thread"].current_default_thread_limiter()
        limiter.total_tokens = max(limiter.total_tokens + change, 1)

    work = resize()
    try:
        asyncio.run_coroutine_threadsafe(work, loop)
    except RuntimeError:  # the loop is closed
        work.close()
