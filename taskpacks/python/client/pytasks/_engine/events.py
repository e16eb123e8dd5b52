"""What goes into a State, and what comes out."""

from __future__ import annotations

from typing import Any, Dict, List, NamedTuple, Optional, Tuple, Union

from .calls import Call, Job, Task

Errors = Dict[int, BaseException]  # by the index of the call


# ---- Events ----


class Added(NamedTuple):
    """The program has made calls. One with inputs comes by itself, unless the job is eager."""

    job: Job
    calls: List[Call]
    is_pinned: bool = False  # they may ask for the number of their worker


class Adopted(NamedTuple):
    """The program's thread sends a call by itself, because there is no other."""

    task: Task


class Wanted(NamedTuple):
    """A call of another engine takes the result of this one."""

    call: Call


class Cancelled(NamedTuple):
    """The future of a call is cancelled, and no task is going to run it."""

    call: Call


class Dropped(NamedTuple):
    """The calls of a job, of a run, or else all calls must not be sent."""

    error: BaseException
    job: Optional[Job] = None
    run: Any = None
    withdraws: bool = False  # nor start, if they have been sent


class Aborted(NamedTuple):
    """All calls must end at once, and no others may follow."""

    error: BaseException
    unsent_error: Optional[BaseException] = None  # another one for the calls that have no task


class Resized(NamedTuple):
    slots: int  # how many tasks the cluster can run at once


class Lasted(NamedTuple):
    """The work has lasted for a while, so the calls of named runs no longer wait for the window."""

    tasks: int  # how many may be in the cluster


class InputChanged(NamedTuple):
    """An input from outside has got a task that others can name, or has ended."""

    call: Call
    task: Optional[Task]
    origin: str
    has_ended: bool = False
    error: Optional[BaseException] = None


class Finished(NamedTuple):
    """A task has ended in the cluster, or has never got there."""

    task: Task
    is_cancelled: bool = False  # somebody has cancelled this very task, and not one of its inputs


class Answered(NamedTuple):
    """Follows Read. The first calls of the task have these outcomes, and the others wait again."""

    task: Task
    values: List[Any]
    errors: Errors
    usage: Optional[Tuple[float, float, bool]] = None  # the arguments of Pace.add
    is_passable: bool = False


class Split(NamedTuple):
    """Follows Read. The calls of the task wait again, for smaller tasks."""

    task: Task
    max_bytes: int  # of all further tasks; with 0, each of these calls gets its own


class Lost(NamedTuple):
    """Follows Read. The calls of the task wait again, because one of its values is lost."""

    task: Task


class Failed(NamedTuple):
    """All calls of the task have this error."""

    task: Task
    error: BaseException


class Overran(NamedTuple):
    """A call keeps a task for long. The first calls have these outcomes, and the worker starts no further ones."""

    task: Task
    values: List[Any]
    errors: Errors
    started: int  # how many calls


Event = Union[
    Added, Adopted, Wanted, Cancelled, Dropped, Aborted, Resized, InputChanged, Finished, Answered, Split, Failed,
    Overran, Lost, Lasted,
]


# ---- Instructions ----


class Send(NamedTuple):
    """Queue a task, or follow that of an earlier start. Finished must follow, unless the job has is_task."""

    task: Task


class Read(NamedTuple):
    """Read the answer of a finished task. Answered, Split, Lost or Failed must follow before any other event."""

    task: Task


class TakeBack(NamedTuple):
    """These calls have no task any more."""

    calls: List[Call]


class Deliver(NamedTuple):
    task: Task
    calls: List[Call]
    values: List[Any]
    errors: Errors


class Fail(NamedTuple):
    calls: List[Call]
    error: BaseException
    task: Optional[Task]  # the one that has failed, if any


class Revoke(NamedTuple):
    """Cancel tasks in the cluster."""

    tasks: List[Task]
    only_unstarted: bool


Instruction = Union[Send, Read, TakeBack, Deliver, Fail, Revoke]
