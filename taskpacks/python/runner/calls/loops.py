"""Opens and closes the event loop of a worker. It is imported for the first async task."""

from __future__ import annotations

import asyncio
import warnings


def event_loop() -> asyncio.AbstractEventLoop:
    """Returns the event loop of this thread. If a module has already used the loop during the import, it is the same
    one."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # some versions of Python warn if there is no loop yet
        try:
            loop = asyncio.get_event_loop()
        except RuntimeError:
            loop = None
    if loop is None or loop.is_closed():
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
    return loop


def cancel_all(loop: asyncio.AbstractEventLoop) -> None:
    """Cancels everything in an event loop and waits until it has ended."""

    async def end() -> None:
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await loop.shutdown_asyncgens()

    loop.run_until_complete(end())
