"""The decisions of an engine. This has no I/O, clock, lock or thread, so a test can drive it with any events.

Only a few tasks are in the cluster at a time. So a call that waits can be cancelled at no cost, the size of chunks can
follow what calls really take, and no map fills the queue. Only a named run sends more: see on_lasted.

A call with inputs has a task of its own, which names their tasks. It is sent as soon as they are, and the cluster
starts it when they have succeeded. It ends after them, or with the first of their errors. Without a limit, neither it
nor its inputs wait for room in the window. With one, a task that waits in the cluster must not take a worker from
others, nor start beside them. So a call goes early only if it continues a chain, and gets the worker of that chain."""

from __future__ import annotations

import collections
import math
from concurrent.futures import CancelledError
from typing import Any, Callable, Deque, Dict, List, Optional

from . import events
from .calls import ENDED, HELD, MAX_CALLS, SENT, WAITING, Call, Task, key_of
from .window import MOST_AHEAD_BYTES, Window

MAX_TASKS = 10_000  # in the cluster; further calls wait here until their inputs have ended, unless their job is eager


class State:
    def __init__(self, max_workers: Optional[int], nonce: bytes) -> None:
        """nonce is different for each State."""
        self.window, self.nonce = Window(max_workers), nonce
        self.line: Deque[Call] = collections.deque()  # the waiting calls in their order; some may have left that stage
        self.held: Dict[Call, None] = {}
        self.tasks: Dict[Task, None] = {}  # those in the cluster, oldest first
        self.sent = 0  # tasks so far
        self.max_bytes = math.inf  # of the calls in a task; less after one was too large
        self.broken: Optional[BaseException] = None
        self.due: Deque[Call] = collections.deque()  # calls to visit; empty between events
        self.instructions: List[events.Instruction] = []  # the same

    def handle(self, *happened: events.Event) -> List[events.Instruction]:
        """Returns what to do about some events, in order."""
        for event in happened:
            HANDLERS[type(event)](self, event)
            self.visit_due()
        while self.line and (call := self.first()) is not None:
            is_quick = not self.window.is_pinned and call.job.is_quick(call, self.window.slots)
            if not self.window.has_room(is_quick):
                break
            # With one worker, programs rely on the order of their calls.
            following = self.first if self.window.max_workers == 1 and call.job.has_futures else call.job.first
            task = call.job.take(self.window.slots, self.max_bytes, following)
            task.is_quick = is_quick
            self.start(task)
            self.visit_due()
        instructions, self.instructions = self.instructions, []
        return instructions

    def has_work(self) -> bool:
        return bool(self.first() or self.tasks or self.held)

    def needs_capacity(self) -> bool:
        """Reports whether a Resized event may let more calls go."""
        return bool(self.first()) and (self.window.is_pinned or not self.window.is_limited)

    def first(self) -> Optional[Call]:
        while self.line and self.line[0].stage != WAITING:
            call = self.line.popleft()
            if call.job.waiting and call.job.waiting[0] is call:
                call.job.waiting.popleft()
        return self.line[0] if self.line else None

    # ---- Events of the program ----

    def on_added(self, event: events.Added) -> None:
        job, calls = event.job, event.calls
        self.window.is_pinned |= event.is_pinned
        for call in calls:
            call.job = job
        if self.broken is not None:
            self.fail(calls, self.broken)
        elif job.is_eager or calls[0].inputs:
            for call in calls:
                self.hold(call)
                self.visit_due()  # now, so that the tasks keep the order of their calls
        else:
            self.line_up(calls, is_first=False)

    def on_adopted(self, event: events.Adopted) -> None:
        event.task.calls[0].job = event.task.job
        self.enter(event.task)
        if self.broken is not None:
            self.on_aborted(events.Aborted(self.broken))

    def on_wanted(self, event: events.Wanted) -> None:
        if event.call.stage in (HELD, WAITING) and not event.call.is_alone:
            event.call.is_alone = True
            self.due.append(event.call)

    def on_cancelled(self, event: events.Cancelled) -> None:
        if event.call.stage != ENDED:
            event.call.error = CancelledError()
            self.due.append(event.call)

    def on_dropped(self, event: events.Dropped) -> None:
        def is_meant(job: Any) -> bool:
            return event.job in (None, job, job.parent) and event.run in (None, job.run)

        tasks = [task for task in self.tasks if is_meant(task.job)]
        for task in tasks if event.withdraws or event.job or event.run else ():  # an outage may be over when it ends
            task.dropped_by = event.error
        if event.withdraws and tasks:
            self.instructions.append(events.Revoke(tasks, only_unstarted=True))
        unsent = dict.fromkeys(call for call in (*self.line, *self.held) if call.stage in (HELD, WAITING))
        self.fail([call for call in unsent if is_meant(call.job)], event.error)

    def on_aborted(self, event: events.Aborted) -> None:
        self.broken = event.error if self.broken is None else self.broken
        self.on_dropped(events.Dropped(event.unsent_error or event.error))
        tasks = list(self.tasks)
        if tasks:
            self.instructions.append(events.Revoke(tasks, only_unstarted=False))
        for task in tasks:
            self.leave(task)
            self.fail(task.calls, event.error)

    def on_input_changed(self, event: events.InputChanged) -> None:
        if event.call.stage != ENDED:
            event.call.task, event.call.origin = event.task, event.origin
            if event.has_ended:
                self.end(event.call, event.error)
            else:
                self.offer(event.call)

    def on_lasted(self, event: events.Lasted) -> None:
        size, slots = sum(task.size for task in self.tasks), self.window.slots

        def allows(job: Any, count: int) -> bool:  # calls that a single worker hands back would lose their turn
            return bool(job.goes_ahead and (self.window.max_workers != 1 or count == 1 or job.has_fixed_tasks()))

        if self.window.is_pinned or not all(allows(task.job, len(task.calls)) for task in self.tasks):
            return
        while len(self.tasks) < event.tasks and size < MOST_AHEAD_BYTES and (call := self.first()) is not None:
            if not allows(call.job, call.job.next_size(slots, is_ahead=True)):
                return
            self.start(call.job.take(slots, self.max_bytes, call.job.first, is_ahead=True))
            size += call.task.size
            self.visit_due()

    # ---- Events of the cluster ----

    def on_resized(self, event: events.Resized) -> None:
        self.window.capacity = event.slots

    def on_finished(self, event: events.Finished) -> None:
        task = event.task
        if task in self.tasks and not task.is_finished:
            task.is_finished = task.is_parked = True
            self.read_in_turn(task, event.is_cancelled)

    def read_in_turn(self, task: Task, is_cancelled: bool = False) -> None:
        """A finished task waits for the outcomes of its inputs. So output is in order, and errors are theirs."""
        call = task.calls[0]
        if call.inputs and call.error is not None:
            self.fail(self.close(task), call.error, task)
        elif is_cancelled or not call.unfinished:
            task.is_parked = False
            self.instructions.append(events.Read(task))

    def on_answered(self, event: events.Answered) -> None:
        task, count = event.task, len(event.values)
        calls = self.close(task)
        task.is_passable = event.is_passable and len(calls) == count == 1 and not (task.delivered or task.is_quick)
        cost = task.job.cost
        cost.failed = cost.failed + count if len(event.errors) >= count else 0
        if calls and count and event.usage is not None and not (cost.failed and cost.suspects_node):
            if count < len(calls):  # the chunks were too large, so they grow again from here
                cost.measured = 0
            if count < len(calls) or not event.usage[2]:
                cost.most = count if event.usage[2] else MAX_CALLS
            cost.add(count, event.usage[0])
            self.window.pace.add(*event.usage)
        self.take_back(task, calls[count:])
        self.deliver(task, calls[:count], event.values, event.errors)

    def on_overran(self, event: events.Overran) -> None:
        task, count = event.task, len(event.values)
        if task in self.tasks and not task.is_finished and count < len(task.calls):
            calls, task.calls = task.calls, task.calls[count:event.started]
            task.delivered, task.job.cost.measured = count, 0
            self.take_back(task, calls[event.started:])
            self.deliver(task, calls[:count], event.values, event.errors)

    def on_split(self, event: events.Split) -> None:
        calls = self.close(event.task)
        self.max_bytes = min(self.max_bytes, event.max_bytes or math.inf)
        for call in () if event.max_bytes else calls:
            call.is_alone = True
        self.take_back(event.task, calls)

    def on_lost(self, event: events.Lost) -> None:
        task, calls = event.task, self.close(event.task)
        task.is_passable = False
        for call in calls:
            call.is_alone = call.is_alone or call.is_available  # its readers will name its next task
        # The rest of its chain keeps its place in the window until it ends, so it must not wait for room.
        if calls and task.worker in self.window.users and task.dropped_by is None and calls[0].error is None:
            self.instructions.append(events.TakeBack(calls))
            again = Task(task.job, calls)
            again.has_successor = True
            self.start(again, task)
        else:
            self.take_back(task, calls)

    def on_failed(self, event: events.Failed) -> None:
        self.fail(self.close(event.task), event.error, event.task)

    # ---- The graph ----

    def hold(self, call: Call) -> None:
        call.stage, self.held[call] = HELD, None
        for input in call.inputs:
            if input.stage != ENDED:
                input.readers = input.readers or []
                input.readers.append(call)
                call.unfinished, call.unavailable = call.unfinished + 1, call.unavailable + (not input.is_available)
                self.on_wanted(events.Wanted(input))
            elif call.error is None:
                call.error = input.error
        self.due.append(call)

    def visit_due(self) -> None:
        while self.due:
            self.visit(self.due.popleft())

    def visit(self, call: Call) -> None:
        """Looks at a call that is cancelled, whose inputs have changed, or whose result another call takes."""
        if call.stage == SENT and call.task.is_parked:
            self.read_in_turn(call.task)
        elif call.stage in (SENT, ENDED):
            pass
        elif call.error is not None:
            self.fail([call], call.error)
        elif not call.unavailable and not (call.awaits_inputs and call.unfinished):
            has_room = len(self.tasks) < MAX_TASKS
            is_early = has_room and not self.window.is_limited and (call.unfinished or call.is_alone)
            last = self.last_of_chain(call) if has_room and self.window.is_limited and call.unfinished else None
            if is_early or last is not None or call.job.is_eager:
                self.start(call.job.task_for(self.unhold(call)), last)
            elif call.stage == HELD and not call.unfinished:
                self.line_up([self.unhold(call)], is_first=self.window.is_limited)

    def unhold(self, call: Call) -> Call:
        if call.stage == HELD:
            del self.held[call]
            if call.key and call.inputs:
                call.key = call.job.key_with_inputs(call)
        return call

    def last_of_chain(self, call: Call) -> Optional[Task]:
        """Returns the task among the unfinished inputs of a call that all others precede on one worker, or None."""
        tasks: List[Task] = [input.task for input in call.inputs if input.stage != ENDED]
        if all(task in self.tasks and task.worker == tasks[0].worker for task in tasks):
            return next((task for task in tasks if not task.has_successor), None)
        return None

    def offer(self, call: Call) -> None:
        """Tells the readers of a call that they no longer wait for it to be sent."""
        if not call.is_available:
            call.is_available = True
            for reader in call.readers or ():
                reader.unavailable -= 1
                self.due.append(reader)

    def end(self, call: Call, error: Optional[BaseException]) -> None:
        call.stage, call.error = ENDED, error
        if call.readers:
            self.offer(call)
            for reader in call.readers:
                reader.unfinished -= 1
                reader.error = error if reader.error is None and reader.stage != ENDED else reader.error
                self.due.append(reader)
            call.readers = None

    # ---- The way of a call ----

    def line_up(self, calls: List[Call], is_first: bool) -> None:
        """Takes calls of one job."""
        job = calls[0].job
        for call in calls:
            call.stage = WAITING
        for waiting in self.line, job.waiting:
            if is_first:
                waiting.extendleft(reversed(calls))
            else:
                waiting.extend(calls)
        if job.has_futures:
            job.count = len(job.waiting)

    def start(self, task: Task, after: Optional[Task] = None) -> None:
        job, self.sent = task.job, self.sent + 1
        if job.has_futures and task.calls[0].key:
            task.token = task.earlier.token if task.earlier else key_of(b"%s %d" % (self.nonce, self.sent))
            for call, position in zip(task.calls, task.positions or range(len(task.calls))):
                call.origin = "%s %d" % (task.token, position)
        self.instructions.append(events.Send(task))
        if job.is_task:
            self.end(task.calls[0], None)
        else:
            self.enter(task, after)

    def enter(self, task: Task, after: Optional[Task] = None) -> None:
        self.window.enter(task, after, is_blocked=task.calls[0].unfinished > 0)
        self.tasks[task] = None
        for call in task.calls:
            call.stage, call.task = SENT, task
        # The task of an earlier start may have failed.
        task.is_passable = len(task.calls) == 1 and not task.earlier and not task.is_quick
        if task.is_passable:
            self.offer(task.calls[0])

    def leave(self, task: Task) -> None:
        del self.tasks[task]
        self.window.leave(task)

    def close(self, task: Task) -> List[Call]:
        """Ends a finished task, and returns its calls. There are none if it has been aborted."""
        if task not in self.tasks:
            return []
        self.leave(task)
        calls, task.calls = task.calls, []  # without a cycle, the task goes with the last reader of its result
        return calls

    def take_back(self, task: Task, calls: List[Call]) -> None:
        """Lets the calls that a task has not run wait again."""
        if calls and task.dropped_by is not None:
            self.fail(calls, task.dropped_by)
        elif calls:
            self.instructions.append(events.TakeBack(calls))
            self.line_up(calls, is_first=True)
            self.due.extend(call for call in calls if call.error is not None or call.readers)

    def deliver(self, task: Task, calls: List[Call], values: List[Any], errors: events.Errors) -> None:
        if calls:
            self.instructions.append(events.Deliver(task, calls, values, errors))
        for index, call in enumerate(calls):
            self.end(call, errors.get(index))

    def fail(self, calls: List[Call], error: BaseException, task: Optional[Task] = None) -> None:
        if calls:
            self.instructions.append(events.Fail(calls, error, task))
        for call in calls:
            self.held.pop(call, None)
            self.end(call, error)


HANDLERS: Dict[type, Callable[[State, Any], None]] = {
    events.Added: State.on_added, events.Adopted: State.on_adopted, events.Wanted: State.on_wanted,
    events.Cancelled: State.on_cancelled, events.Dropped: State.on_dropped, events.Aborted: State.on_aborted,
    events.InputChanged: State.on_input_changed, events.Resized: State.on_resized, events.Finished: State.on_finished,
    events.Answered: State.on_answered, events.Overran: State.on_overran, events.Split: State.on_split,
    events.Failed: State.on_failed, events.Lost: State.on_lost, events.Lasted: State.on_lasted,
}
