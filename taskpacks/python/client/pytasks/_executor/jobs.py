"""The jobs of a pool."""

from __future__ import annotations

from concurrent.futures import CancelledError
from typing import Any, Callable, Dict, List, NamedTuple, Optional, Tuple

from .._base.unread_calls import log
from .._engine.calls import Call, Job
from .._engine.engine import settle
from .._engine.future import Remote
from .._program.pickling import Parcel
from .._runs.run import Run
from .display import type_name
from .envelope import Setup

Deliver = Callable[[int, List[Any], Dict[int, BaseException]], None]


class Code(NamedTuple):
    """The program as it was when a call was made."""

    pack: str
    release: str
    setup: Setup
    reads_number: bool  # it may ask for the number of its worker, and so rely on the worker keeping it
    folder: Any = None  # a pytasks._folder.link.Version
    folder_key: Tuple[str, ...] = ()  # what that adds to the key of a call in a named run
    moment: Any = None  # as in a Submission
    summaries: Any = None  # in a named run, those of the setup: see resume.summarize_setup
    template: Dict[str, Any] = {}  # for the envelope: see workers.template_for


class Calls(Job):
    """Calls that have a future each. The arguments of a call are a tuple of atoms, a Parcel or a Part."""

    has_futures = True
    function: Optional[Parcel] = None  # see Request for these
    summary: Any = None  # of the function, in a named run
    keywords: Tuple[str, ...] = ()
    fresh = False
    tag = ""  # of its tasks, if they may be too many to cancel one by one
    guesses_chunks = False  # its calls share objects, and a local pool may have had other chunks
    fails_as_one = False  # the program gets no result if one call has none

    def __init__(self, name: str, run: Run, chunksize: Optional[int]) -> None:
        super().__init__(run, chunksize)
        self.name, self.type_name = name, type_name(name)

    def type_for(self, call: Call) -> str:
        return "%s.call.%s" % (call.code.pack, self.type_name)

    def place_of(self, call: Call) -> Optional[Tuple[Any, int]]:
        place: Optional[Tuple[Any, int]] = self.run.earlier.places.get(call.key)
        return place

    def key_with_inputs(self, call: Call) -> str:
        """Release 0.4.0 has stored the call under the ids of its inputs."""
        ids = [getattr(getattr(input.task, "earlier", None), "id", "") for input in call.inputs]
        earlier, draft = self.run.earlier, call.draft
        old = earlier.numbered(repr((draft.old, ids)).encode()) if draft.old and all(ids) else ""
        return str(earlier.key_for(draft._replace(old=old), [str(input.origin) for input in call.inputs]))

    def splits(self, call: Call) -> bool:
        return type(call.arguments) is Parcel

    def deliver(self, calls: List[Call], values: List[Any], errors: Dict[int, BaseException]) -> None:
        """Passes on the outcomes of calls that follow each other. errors has those of some indexes."""
        for index, call in enumerate(calls):
            future = call.future
            future._seconds = call.task.seconds
            settle(future, values[index], errors.get(index))
            # In a named run, the keys of later calls must not depend on how fast this one was.
            if not call.key and not isinstance(values[index], Remote):
                future._sent = None

    def fail(self, calls: List[Call], error: BaseException) -> None:
        for call in calls:
            settle(call.future, None, error, isinstance(error, CancelledError))
            call.future._sent = None


class Mapped(Calls):
    """Calls of a map."""

    has_futures = False

    def __init__(self, name: str, run: Run, chunksize: Optional[int], sink: Deliver) -> None:
        """sink(start, values, errors) gets the outcome of each call once. values[i] belongs to the call number
        start + i, unless errors has the key i."""
        super().__init__(name, run, chunksize)
        self.sink = sink

    def apart(self) -> Mapped:
        """Returns a job for one of its calls, which has inputs."""
        job = Mapped(self.name, self.run, 1, self.sink)
        job.function, job.keywords, job.fresh, job.parent = self.function, self.keywords, self.fresh, self
        job.summary = self.summary
        return job

    def deliver(self, calls: List[Call], values: List[Any], errors: Dict[int, BaseException]) -> None:
        try:
            self.sink(calls[0].number, values, errors)
        except Exception:  # it must not keep other calls from ending
            log.exception("a callback of a pool has raised an exception")

    def fail(self, calls: List[Call], error: BaseException) -> None:
        start = 0
        for end in range(1, len(calls) + 1):
            if end == len(calls) or calls[end].number != calls[end - 1].number + 1:
                self.deliver(calls[start:end], [None] * (end - start), dict.fromkeys(range(end - start), error))
                start = end


def weight_of(calls: List[Call]) -> int:
    """Returns how many calls of the program these are."""
    return sum(call.weight for call in calls) if calls and calls[0].weight > 1 else len(calls)
