"""Describes the current stacks of a process. It is only imported when somebody asks for the stack trace of a
running task."""

import os
import sys
import threading
import traceback

from pytasks._base.frames import ThreadFrames

MAX_FRAMES = 100  # of each stack: the innermost ones
OWN = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))) + os.sep  # the files of pytasks
THREADING = os.path.abspath(threading.__file__)


def describe(main_thread, main_task, pack):
    """Returns the stacks of all threads and of all waiting asyncio tasks, as text like a traceback. The task
    runs in the thread with the id main_thread. If it is async, main_task is its asyncio task. pack is the folder
    of its code."""
    with ThreadFrames():
        stacks = sys._current_frames()
        names = {thread.ident: thread.name for thread in threading.enumerate()}
        parts = []
        for ident in sorted(stacks, key=lambda ident: ident != main_thread):
            frames = list(traceback.walk_stack(stacks[ident]))
            files = [frame.f_code.co_filename for frame, _ in frames]
            runs_pack = any(file.startswith(pack) for file in files)
            if ident != main_thread and not runs_pack and any(file.startswith(OWN) for file in files):
                continue  # a thread of pytasks
            waiting = sorted(waiting_tasks(frames), key=lambda task: (task is not main_task, task.get_name()))
            if runs_pack or not waiting:  # otherwise, the thread only waits for the asyncio tasks
                parts.append(("Thread %s" % names.get(ident, ident), frames))
            parts += [("asyncio task %s" % task.get_name(), suspended_frames(task.get_coro())) for task in waiting]
    return as_text(parts)


def describe_call(threads, tasks):
    """Is like describe, for one of the calls that share a process. It takes the ids of its threads, and its asyncio
    tasks. Those of other calls may belong to other users."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    with ThreadFrames():
        stacks = sys._current_frames()
        parts = [
            ("Thread %s" % names.get(ident, ident), list(traceback.walk_stack(stacks[ident])))
            for ident in threads if ident in stacks
        ]
        waiting = [task for task in tasks if not getattr(task.get_coro(), "cr_running", False)]
        parts += [("asyncio task %s" % task.get_name(), suspended_frames(task.get_coro())) for task in waiting]
    return as_text(parts)


def as_text(parts):
    return "\n".join(
        "%s (most recent call last):\n%s" % (name, "".join(format_frames(frames))) for name, frames in parts
    )


def format_frames(frames):
    """Formats frames, which begin with the innermost one, without those of pytasks and those that start a
    thread."""
    frames = [(frame, line) for frame, line in frames if not frame.f_code.co_filename.startswith(OWN)]
    while len(frames) > 1 and frames[-1][0].f_code.co_filename == THREADING:
        frames.pop()
    summary = traceback.StackSummary.extract(iter(frames), limit=MAX_FRAMES)
    summary.reverse()
    return summary.format()


def waiting_tasks(frames):
    """Returns the asyncio tasks that wait in the event loop that a thread runs, if it runs one."""
    for frame, _ in frames:
        if frame.f_code.co_name == "run_forever" and "asyncio" in sys.modules:
            asyncio = sys.modules["asyncio"]
            loop = frame.f_locals.get("self")
            return asyncio.all_tasks(loop) - {asyncio.current_task(loop)}
    return set()


def suspended_frames(waiting):
    """Returns the frames of a coroutine that waits for others, the innermost one first."""
    frames = []
    while waiting is not None:
        for kind, awaits in ("cr", "cr_await"), ("gi", "gi_yieldfrom"), ("ag", "ag_await"):
            frame = getattr(waiting, kind + "_frame", None)
            if frame is not None:
                frames.insert(0, (frame, frame.f_lineno))
                waiting = getattr(waiting, awaits)
                break
        else:
            break
    return frames
