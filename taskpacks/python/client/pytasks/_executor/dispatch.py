"""Carries out what the engine of a pool decides: it writes tasks, and reads their answers."""

from __future__ import annotations

import concurrent.futures
import contextlib
import functools
import itertools
import json
import operator
import os
import sys
import time
import weakref
from concurrent.futures import CancelledError
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Callable, Dict, Iterable, List, Optional, Set, Tuple

from .._base.notices import SLOW_START, tell
from .._calls import cancel
from .._calls.future import TaskFuture
from .._calls.submission import Submission
from .._calls.submitter import MAX_DIRECT, is_too_large
from .._engine import events
from .._engine.calls import Call, Task, key_of, target_for
from .._engine.engine import TICK, Adapter, Engine
from .._engine.future import Future
from .._engine.window import MOST_AHEAD, MOST_AHEAD_BYTES, RAMP
from .._program.pickling import Incompatible, Parcel, is_atom
from .._runs.calls import oldest
from .._runs.run import Run
from .._sharing.files import MAX_LOOKS, check_looks
from .._transport.features import UPGRADE, refusal
from .._values.failures import ClusterError, RunCancelled, TaskFailed
from . import answers, display, exits, inputs, losses, resume
from .capacity import ask, cluster_slots
from .cleanup import Cleaner
from .envelope import Answer, Failure, Request, blobs_of, configured_loggers, seal, unseal
from .jobs import Calls, weight_of
from .lanes import Carried, Lanes
from .live import Overruns, Printer, is_output_seen
from .program import CodeTracker
from .uploads import Upload, make_durable

LONGEST, MARGIN = 0.5, 0.1  # a worker hands back the rest of an automatic chunk after this, or so long after its target
FAR, SAMPLES = 0.015, 8  # if so many requests all take this long to travel, opening tasks costs more than it saves
MAX_WEIGHT = 1_000_000  # the cluster counts no more calls in one task
ALL = 10**9  # tasks
LAST_MOMENT = 10.0  # see save_files; in seconds
MAX_TAGS = 16  # of a task
REFUSES_ALL = (0, 401, 403, 502, 503, 504)  # after these statuses, other calls would fail in the same way

encode = json.JSONEncoder(separators=(",", ":"), default=Upload.reference).encode


class Dispatcher(Adapter):
    is_pool = True  # a crash is a BrokenProcessPool, and the program may never look at an error

    def __init__(
        self, tracker: CodeTracker, reader: answers.Reader, workers: str, max_workers: Optional[int],
        options: Dict[str, Any], breaks: bool,
    ) -> None:
        self.tracker, self.store, self.reader, self.workers = tracker, tracker.store, reader, workers
        self.max_workers, self.options, self.breaks = max_workers, options, breaks
        self.written = {name: encode(value) for name, value in options.items()}
        self.queue: Any = None  # that of the cluster; set before the first call
        self.engine, self.cleaner = Engine(self, max_workers), Cleaner()
        self.overruns = Overruns(self.engine, reader)
        self.has_ephemeral = False  # the cluster takes ephemeral values, and the options let a call run again
        self.lanes: Optional[Lanes] = None  # those of the cluster, if it has open tasks
        self.may_carry = False  # the options allow open tasks, and the nodes are near
        self.latest: Tuple[Any, Any] = None, None  # the job of the last call, without keeping its results; its code
        self.carried = self.slots = 0  # how many requests have had a result; the latest capacity
        self.sized_at = -TICK
        self.server: Any = None  # that for shared objects, once a call may use one
        self.count: Optional[Callable[[int, str], None]] = None  # gets how many calls have run, and on which node
        self.looked: List[Tuple[str, str, float]] = []  # see _sharing/files.py
        self.has_reused = False  # it has taken results from an earlier start
        self.loggers: Dict[str, Any] = {}  # as they were when the work began
        self.shown: Set[Run] = set()  # those that can ask for its tasks, until the work is done
        self.wait_at_exit = True  # the end of the program waits for the calls, instead of aborting them
        self.began = self.lasted = 0.0  # when the work began, and how long it had lasted at the last look, in seconds
        self.ahead = 0  # how many tasks of a named run may be in the cluster by now
        self.read_ahead: Optional[Callable[[], None]] = None  # adds calls, as far as wants allows
        self.largest = 1  # the most bytes that a call of a named run has not shared with the one before it
        self.last_files: Optional[Dict[str, int]] = None  # the sizes of that one's files, by their digests

    # ---- What the program's threads call ----

    def add(self, job: Calls, calls: List[Call]) -> None:
        run, first = job.run, calls[0]
        if run.earlier is not None:
            run.earlier.queue = self.queue
            resume.add_keys(run.earlier, job, calls, self.tracker, self.max_workers == 1)
            self.prepare_ahead(job, calls[-1])
        if self.store.shared and self.server is None or self.server and self.server.nodes is not self.store.nodes:
            from .._sharing.server import server_for

            self.server = server_for(self.store.nodes)
        if self.latest[1] is not first.code or self.latest[0]() is not job:
            self.latest = weakref.ref(job), first.code
            job.has_lanes = self.may_carry and self.needs_no_task(job, first)
        is_small = job.has_futures and not (first.key or first.inputs or first.files) and first.size < MAX_DIRECT
        self.start(job, calls, calls[-1].code.reads_number, is_small)

    def needs_no_task(self, job: Calls, call: Call) -> bool:
        needs_one_worker = self.reader.has_one_initialized or self.reader.needs_one_worker()  # lanes may move
        return job.run.earlier is None and call.code.folder is None and not needs_one_worker

    def prepare_ahead(self, job: Calls, call: Call) -> None:
        """Lets a job of a named run go on without the program, unless that would change what its calls do."""
        run, options, most = job.run, self.options, self.max_workers
        run.last_calls[self.workers] = call
        blobs = blobs_of(call.arguments) if type(call.arguments) is Parcel else []
        files = {blob.json["$file"]: blob.file.size or 0 for blob in blobs if type(blob) is Upload}
        known, self.last_files = files if self.last_files is None else self.last_files, files
        self.largest = max(self.largest, call.size + sum(size for name, size in files.items() if name not in known))
        needs_program = self.store.shared or most == 1 and (call.code.folder is not None or "retry" in options)
        if job.goes_ahead or needs_program or most and "limit" in options or {"expires", "deadline"} & options.keys():
            return
        if most and "limit" not in self.written:  # it also counts the tasks of this pool in earlier starts
            owner = ask(self.store.nodes, run.path, "owner")  # all users share the keys
            key = key_of(repr((owner, run.name, run.earlier.numbered(b"limit"))).encode())
            self.written["limit"] = encode({"key": "pool-" + key, "running": most})
        job.tag = "map-" + os.urandom(8).hex() if len(options.get("tags", ())) < MAX_TAGS else ""
        job.goes_ahead = True

    def wants(self, unfinished: int) -> bool:
        """Reports whether a map that reads its items little by little should add to so many unfinished calls."""
        return unfinished < min(self.ahead, MOST_AHEAD_BYTES // self.largest)

    def start(self, job: Calls, calls: List[Call], is_pinned: bool = False, is_small: bool = False) -> None:
        if calls[0].code.folder is not None and calls[0].inputs:
            calls[0].awaits_inputs = True
        with self.engine.lock:
            if self.engine.is_idle:
                self.loggers, self.began, self.lasted, self.ahead = configured_loggers(), time.monotonic(), 0.0, 0
            if job.run.output is not None and job.run not in self.shown:
                self.shown.add(job.run)
                job.run.tasks[self] = functools.partial(self.tasks_of, job.run)
            self.engine.add(job, calls, is_pinned, is_small)
        self.queue.watcher.open()
        if self.server is not None:
            self.server.listen()

    def tasks_of(self, run: Run) -> List[Any]:
        return oldest(task.future for task in list(self.engine.state.tasks) if task.job.run is run)

    def abort(self, error: BaseException, by_key: bool = False) -> None:
        """Fails the calls that were sent, cancels the others, and cancels their tasks in the background. by_key means
        that Ctrl-C has ended the program."""
        self.save_files(has_time=not by_key and not isinstance(sys.exc_info()[1], KeyboardInterrupt))
        for run in {task.job.run for task in list(self.engine.state.tasks) if self.server is None}:  # see prepare_ahead
            run.keeps_tasks(by_key)
        self.engine.abort(error, CancelledError())
        self.engine.catch_up()

    def save_files(self, has_time: bool) -> None:
        """The files of a cancelled call are dropped. But a program may know from a shared object that they are written,
        or the call may serve a queue until the pool ends. So those calls get a moment in which to end by themselves."""
        running = [sent for task in list(self.engine.state.tasks) if (sent := task.future) is not None and sent._id]
        if self.server is not None and has_time and (stopped := self.server.stop(sent._id for sent in running)):
            self.engine.post(events.Dropped(CancelledError()))  # or the next calls would take their place
            concurrent.futures.wait([sent for sent in running if sent._id in stopped and sent._folder], LAST_MOMENT)
        is_kept = self.last_files is not None and self.server is None  # by a named run
        if self.count is not None and not is_kept and not all(sent.done() for sent in running):
            tell("a pool has ended before some of its calls, so any files that those have written are dropped")

    def interrupt(self, by_key: bool = False) -> None:
        """Ctrl-C also reaches the workers of a local pool."""
        self.abort(BrokenProcessPool("The program was interrupted."), by_key)

    def join(self, timeout: Optional[float] = None) -> bool:
        try:
            return self.engine.join(timeout)
        except BaseException:
            self.interrupt()
            raise

    def hurry(self, task: Task, timeout: Optional[float]) -> None:
        sent = task.future
        try:
            if sent is not None:
                sent._send(timeout)
        except BaseException:  # Ctrl-C may have interrupted the callback
            if sent.done():
                self.finish(task, sent)
            raise

    def has_started(self, task: Task) -> bool:
        sent = task.future
        return len(task.calls) == 1 and (sent is None or bool(sent._has_started()))  # of several, nobody knows which

    def withdraw(self, task: Task) -> bool:
        sent = task.future
        return sent is not None and not sent.done() and bool(sent._withdraw())

    def acknowledge(self, error: BaseException) -> None:
        if id(error) in exits.unsent:
            exits.take_unsent()

    # ---- Sending ----

    def is_ephemeral(self, run: Run) -> bool:
        """Reports whether the large values of calls need only one copy. A named run outlives its program."""
        return self.has_ephemeral and run.earlier is None

    def can_name(self, future: Future) -> bool:
        return getattr(getattr(future._engine, "adapter", None), "queue", None) is self.queue

    def freeze(self, value: Any) -> Tuple[Dict[str, Any], List[Any]]:
        """Returns a value in the form of a task's result, and the code that it needs."""
        if is_atom(value):
            return self.as_result(value), []
        pickled = self.store.dump([value])
        return self.as_result(self.store.parcel(pickled)), pickled.named

    def as_result(self, value: Any) -> Dict[str, Any]:
        return seal(Answer([value], 0.0, [], {}), self.store.format, Upload, self.store.place_once)

    def capacity(self) -> int:
        if time.monotonic() - self.sized_at > TICK:
            self.slots, self.sized_at = cluster_slots(self.store.nodes, self.options), time.monotonic()
        return self.slots

    def send(self, task: Task) -> None:
        lanes = self.lanes if task.is_quick else None
        sent: Any = Carried(lanes, self.queue) if lanes else TaskFuture(self.queue, id=task.earlier and task.earlier.id)
        task.future, task.sent_at, first = sent, time.monotonic(), task.calls[0].future
        sent._is_input, sent._has_output = len(task.calls) == 1 and first is not None and first._is_input, True
        sent._acknowledge()  # the calls get its error
        sent._folder = task.calls[0].code.folder and task.calls[0].code.folder.folder
        try:
            if task.is_withdrawn:
                sent._set_cancelled()
            elif task.earlier:
                # An outdated result is like one that has been deleted.
                again = functools.partial(sent.fail, ClusterError("The result is outdated.", "not_found", 404))
                task.job.run.earlier.guard(sent, task.earlier, task.calls[0].code.moment, weight_of(task.calls), again)
                self.queue.watcher.add([sent])
            else:
                if task.job.run.output is not None and is_output_seen():
                    sent._printer = task.printer = Printer()
                sent.request = self.request_for(task, {"serial": sent.serial} if lanes else {})
                if not lanes or not self.carry(lanes, task):
                    if self.lanes is not None and self.lanes.lines:
                        self.lanes.release()
                    self.queue.submitter.add(sent)
        except Exception as err:
            sent.set_exception(err)
        # This does not hurry the submitter, so that a thread that waits for the result next can send it.
        Future.add_done_callback(sent, functools.partial(self.finish, task))
        if self.engine.is_current_thread() and self.queue.submitter.gathered:
            self.queue.submitter.hurry()

    def carry(self, lanes: Lanes, task: Task) -> bool:
        task.future.weight = min(weight_of(task.calls), MAX_WEIGHT)
        # An open task has one id for many calls, so nobody would know which of them has changed a shared object.
        return task.files is not None and self.server is None and lanes.add(task.future, task.files, self.slots)

    def finish(self, task: Task, sent: Any) -> None:
        self.engine.post(events.Finished(task, sent.cancelled() and not sent._lacks_input))

    def request_for(self, task: Task, more: Dict[str, Any] = {}) -> Submission:
        """more goes into the envelope."""
        job, calls, first = task.job, task.calls, task.calls[0]
        named_tasks, envelopes, named = inputs.describe(self.queue, first.inputs)
        code = first.code
        if named:  # the value of an input may need more of the program than the call did
            latest = self.tracker.code if self.tracker.knows(named) else self.tracker.current(named, is_busy=True)
            code = first.code = code._replace(pack=latest.pack, release=latest.release) if latest else code
        request = Request(
            code.setup, job.function, [call.arguments for call in calls], job.keywords, job.fresh,
            None if job.has_fixed_tasks() else self.longest(), self.loggers,
            job.guesses_chunks and first.number == 0 or job.is_cut, job.chunksize if job.joins_chunks else None,
        )
        is_repeated = any(call.losses for call in calls)
        task.has_ephemeral = self.is_ephemeral(job.run) and not is_repeated
        task.named = [input.task for input in first.inputs if input.value is None]
        place = functools.partial(self.store.place_once, ephemeral=task.has_ephemeral and not more)
        data = seal(request, self.store.format, Upload, place)
        data.update(more, worker=task.worker, **code.template)
        if is_repeated:
            make_durable(self.store.nodes, data["files"])
        if task.has_ephemeral and code.folder is None:  # a call whose files are here must never run again
            data["ephemeral"] = True
        if envelopes:
            data["inputs"] = envelopes
        if task.printer is not None:
            data["live"] = True
        if len(calls) > 1 and request.seconds is not None and job.cost.suspects_node:
            data["yields_if_failing"] = True
        # A second attempt may run the calls that the first has handed back, and their changes would come twice.
        if len(calls) > (job.chunksize or 1) and request.seconds is not None and not (code.folder or self.server):
            data["reports"], task.reports_after = True, request.seconds
        if job.has_futures and len(calls) > 1:
            task.counted = task.running = len(calls)
        if task.is_quick and type(data["pickle"]) is str and not code.folder and not any(call.files for call in calls):
            task.files = encode(data["files"])
        workers = code.setup.settings.get("kept", self.workers)  # see workers.py
        if self.engine.state.window.is_pinned:
            workers += "-%d" % task.worker
        options = {**self.written, "release": encode(code.release)}
        if job.run.is_remote:
            options.update(run=encode(job.run.name), calls=str(min(weight_of(calls), MAX_WEIGHT)))
        if job.tag:
            options["tags"] = encode([*self.options.get("tags", ()), job.tag])
        if first.key:
            options["resume_keys"] = encode(task.keys())
        args = {"workers": encode(workers), "call": encode(self.preview(calls)), "data": encode(data)}
        return Submission(job.type_for(first), args, options, tuple(named_tasks), self.folder_for(first, is_repeated))

    def longest(self) -> float:
        return max(LONGEST, target_for(self.engine.state.window.slots) + MARGIN)

    def folder_for(self, call: Call, is_repeated: bool) -> Any:
        version = call.code.folder
        if version is not None and (call.inputs or self.max_workers == 1):  # then it comes after other calls
            version = version.with_outputs(must=bool(call.inputs))
        return version.after_loss(self.store.nodes) if version is not None and is_repeated else version

    def preview(self, calls: List[Call]) -> str:
        first, weight = calls[0], weight_of(calls)
        preview = first.preview or display.preview_arguments(first.arguments if type(first.arguments) is tuple else ())
        return preview + " (the first of %d calls)" % weight if weight > 1 else preview

    def revoke(self, tasks: List[Task], only_unstarted: bool) -> None:
        tasks = [task for task in tasks if task.future is not None and not task.job.run.is_left]
        for task in tasks if only_unstarted else ():
            task.withdrawn += task.calls
        for tag in {task.job.tag for task in tasks} - {""} if self.ahead else ():  # one by one, many would start first
            path = "/tasks/cancel?limit=1000&tag=" + tag + ("&status=PENDING&running=finish" if only_unstarted else "")
            with contextlib.suppress(ClusterError):
                while json.loads(self.store.nodes.read("POST", path, b"", patience=0))["cancelled"] == 1000:
                    pass
        if tasks:
            cancel.cancel([task.future for task in tasks], only_unstarted)

    def look_at(self, tasks: Iterable[Task]) -> None:
        self.overruns.follow(tasks)
        if self.may_carry:  # here, because submit must not wait for it
            self.capacity()
        if (lasted := time.monotonic() - self.began) >= self.lasted + TICK:
            self.lasted, is_named = lasted, self.last_files is not None
            self.ahead = int(MOST_AHEAD * min(1.0, lasted / RAMP) ** 2) if is_named else 0
            self.ask_for_room(next(iter(tasks)).job.run)
            if read_ahead := self.read_ahead:
                read_ahead()
            if is_named:
                self.engine.post(events.Lasted(self.ahead))

    def ask_for_room(self, run: Run) -> None:
        """Tells the cluster through a run if more nodes would get more tasks, and looks whether some have come."""
        state = self.engine.state
        first = state.first()
        if self.max_workers is not None and not state.window.is_pinned or not (first or run.plans):
            return
        self.capacity()
        if ask(self.store.nodes, "/nodes", "nodes"):  # otherwise, new machines would stay idle
            ready = len(state.tasks) + len(state.line) if state.held else ALL  # the others wait for their inputs
            (first.job.run if first else run).wish(self, min(ready, self.max_workers or ALL))

    def rest(self) -> None:
        looked, self.looked = self.looked, []
        check_looks(self.tracker.choice.root, looked)
        while self.shown:
            self.shown.pop().tasks.pop(self, None)

    # ---- Outcomes ----

    def read(self, task: Task) -> List[events.Event]:
        sent = task.future
        following = self.events_for(task)
        is_stopped = self.server is not None and task.id in self.server.stopped
        kinds = set(map(type, following))
        has_returned = events.Answered in kinds and not task.is_withdrawn
        runs_again = not kinds.isdisjoint([events.Lost, events.Split])
        if self.server is not None and (error := self.server.end(task.id, sent._attempt, has_returned, runs_again)):
            following = [events.Failed(task, error)]
        elif runs_again and task.id and self.store.has_stand_ins:  # their program would take it for a new call
            following = [events.Failed(task, RuntimeError("this call was lost, and may have changed a shared object"))]
        errors = [event.error for event in following if isinstance(event, events.Failed)]
        for event in (event for event in following if isinstance(event, events.Answered)):
            errors += [one for one in event.errors.values() if isinstance(one, (Incompatible, BrokenProcessPool))]
            if self.count is not None:
                self.count(weight_of(task.calls[:len(event.values)]), "" if task.earlier else sent._node)
        if self.server is not None and errors:  # the program may be waiting for a queue, and not for these results
            tell("calls of %s have failed: %s" % (task.job.name, errors[0]))
        return [events.Failed(task, BrokenProcessPool("The workers were terminated."))] if is_stopped else following

    def events_for(self, task: Task) -> List[events.Event]:
        job, sent, calls = task.job, task.future, task.calls
        task.is_withdrawn = task.is_withdrawn or sent.cancelled() and bool(task.withdrawn)
        if sent.is_queued():
            task.id, task.future = sent.id, None  # its callback refers to the task
        if task.is_withdrawn:
            discount(task, sent, None)
            return [*map(events.Cancelled, list(task.withdrawn)), events.Answered(task, [], {})]
        if task.is_quick and sent.is_missed():
            discount(task, sent, None)
            losses.make_void(task, None, False)
            return [events.Lost(task)]
        answer, error = self.outcome_of(sent)
        discount(task, sent, answer)
        is_direct = task.is_quick and sent.is_direct
        self.carried += is_direct
        if is_direct and self.carried >= SAMPLES and self.engine.state.window.pace.trip > FAR:
            self.may_carry = job.has_lanes = False
        has_succeeded = answer is not None and sent._error() is None
        is_passable, unsecured = answer is not None and has_succeeded and len(answer.values) == 1, None
        is_passable = is_passable and not task.is_quick
        try:
            if has_succeeded and task.has_ephemeral:
                is_passable = self.secure(task, self.envelope_of(sent), is_passable)
        except ClusterError as err:
            unsecured = err
        if losses.repeats(task, sent, answer, unsecured or error):
            return [events.Lost(task)]
        if unsecured is not None:
            return [events.Failed(task, unsecured)]
        if task.earlier and (answer or sent._status or getattr(error, "status", 0) == 404):
            answer = resume.usable_part(job.run.earlier, answer, calls, task.positions)
        if task.printer is not None:
            answer = task.printer.finish(answer)
        if answer is None:
            return self.refused(task, error)
        usage = None
        if task.earlier:
            self.has_reused = self.has_reused or bool(answer.values)
        else:
            if self.has_reused:
                answer.notes["resumed"] = True
            # `pytasks spread`, which counts, lacks the option that this advises.
            if "slow_start" in answer.notes and not self.tracker.keeps_workers and self.count is None:
                tell(SLOW_START)
            is_large = sent._error() is None and bool(self.envelope_of(sent).get("files"))
            usage, task.seconds = (answer.seconds, time.monotonic() - task.sent_at, is_large), answer.seconds
        answer = answer._replace(values=answer.values[task.delivered:task.delivered + len(calls)])
        if answer.values and type(answer.values[0]) is Failure:
            task.failed_at = answer.values[0].described.get("position")
        elif answer.values and is_passable:
            self.keep(task, answer, sent)
        sent_at = time.time() - (time.monotonic() - task.sent_at)
        if len(self.looked) < 100 * MAX_LOOKS:
            self.looked += [(path, how, sent_at) for path, how in answer.notes.get("looked", {}).items()]
        answers.save_bytecode(answer.notes.get("bytecode", {}), self.tracker.choice.root)
        values, errors, fatal = self.reader.read(answer, job.name, sent.id, sent.url)
        if not errors and sent._error() is None and not calls[0].key and not is_direct:
            task.changed = sent._changed
            self.clean(task, self.envelope_of(sent))
        answered = events.Answered(task, values, errors, usage, is_passable)
        return [answered, events.Aborted(fatal)] if fatal is not None and self.breaks else [answered]

    def envelope_of(self, sent: Any) -> Dict[str, Any]:
        envelope: Dict[str, Any] = (sent.result() or {}).get("data", {})
        return envelope

    def secure(self, task: Task, envelope: Dict[str, Any], is_passable: bool) -> bool:
        """Makes sure that a result no longer depends on one node. Returns whether other tasks can still name it."""
        call = task.calls[0]
        stays = is_passable and bool(call.readers or call.future is not None and call.future._is_input)
        return losses.secure(self.store.nodes, envelope, stays) and is_passable

    def keep(self, task: Task, answer: Answer, sent: Any) -> None:
        """Decides what the program gets of a result that other tasks can take in the cluster."""
        future = task.calls[0].future
        if future is not None and future._is_input:
            inputs.leave_in_cluster(answer, self.reader, task.job.name, sent)

    def clean(self, task: Task, envelope: Dict[str, Any]) -> None:
        self.cleaner.add(self.store.nodes, task, envelope, task.calls)

    def outcome_of(self, sent: Any) -> Tuple[Optional[Answer], BaseException]:
        """Returns the answer of a finished task, or else why there is none."""
        try:
            if sent.cancelled():
                why = sent.info().get("reason") or "cancelled"
                return None, ClusterError("The task %s did not finish: it is %s." % (sent.id, why), "revoked", 409)
            error = sent.exception()
            if error is not None:
                return answers.answer_in(error), error
            # The log has no answer with an intermediate value if that is too large.
            return unseal(sent.result()["data"]) if sent.result() else Answer([None], 0.0, [], {}), Exception()
        except Exception as err:
            return None, err

    def refused(self, task: Task, error: BaseException) -> List[events.Event]:
        """Returns what follows from a task that has no answer."""
        job, nodes, is_shared = task.job, self.store.nodes, len(task.calls) > 1
        if is_too_large(error) and not task.id and is_shared:
            return [events.Split(task, max(1, sum(call.size for call in task.calls) // 2))]
        crash = answers.crash_in(error, job.name) if self.is_pool else None
        if crash is not None and self.breaks:
            return [events.Failed(task, crash), events.Aborted(crash)]
        if is_shared and job.has_futures and getattr(error, "reason", "") in ("crash", "memory"):
            tell("a call of %s has ended its worker, so the short calls that shared its task run again" % job.name)
            return [events.Split(task, 0)]
        if isinstance(error, ClusterError) and not task.id and error.status not in REFUSES_ALL:
            is_refused = error.code not in ("", "no_such_path")  # by a node, and not by a proxy or a wrong address
            if is_refused and not nodes.takes_tags() and nodes.remedy == UPGRADE:
                error = refusal("This cluster cannot run Executor, Pool or joblib yet.", nodes)
        if not task.id and self.is_pool and len(exits.unsent) < exits.MAX_UNSENT:
            exits.unsent[id(error)] = error.with_traceback(None), job.name, self.engine.scope
        following: List[events.Event] = [events.Failed(task, crash or error)]
        # The rest would be sent in vain.
        if isinstance(error, RunCancelled):
            following.append(events.Dropped(error, run=job.run))
        elif isinstance(error, ClusterError) and not task.id and error.status in REFUSES_ALL:
            following.append(events.Dropped(error))
        elif isinstance(error, ClusterError) and not job.has_futures and (
            error.code == "revoked" and job.fails_as_one or not task.id and not is_too_large(error)
        ):
            following.append(events.Dropped(error, job))
        return following

    def deliver(self, task: Task, calls: List[Call], values: List[Any], errors: events.Errors) -> None:
        weight = weight_of(calls)
        done, failed = weight - len(errors), len(errors)
        if errors and weight > len(calls):  # one of the calls that travel together has ended them all
            done, failed = (0, weight) if task.failed_at is None else (task.failed_at, 1)
        task.job.run.ended(done, failed, weight - done - failed, has_task=not task.earlier)
        if task.counted:
            task.job.run.correct(done=done, failed=failed)
        task.job.deliver(calls, values, errors)

    def fail(self, calls: List[Call], error: BaseException, task: Optional[Task]) -> None:
        code = error.code if isinstance(error, ClusterError) else ""
        is_dropped = task is None or isinstance(error, CancelledError) or code in ("revoked", "run_cancelled")
        has_task = task is not None and not task.earlier and bool(task.id or task.future and task.future.is_queued())
        for job, group in itertools.groupby(calls, operator.attrgetter("job")):
            some = list(group)
            if is_dropped:
                job.run.ended(dropped=weight_of(some))
            else:
                job.run.ended(failed=weight_of(some), has_task=has_task and not (task and task.counted))
            job.fail(some, error)


def discount(task: Task, sent: Any, answer: Optional[Answer]) -> None:
    """Takes a finished task out of the cluster's counts if calls may have left it. They count one by one instead. So do
    those of an open task, which the cluster does not count."""
    is_carried = task.is_quick and sent.carrier
    if not task.counted and not is_carried:
        return
    correct = functools.partial(task.job.run.correct, running=task.counted - task.running)
    if is_carried:
        correct()
        task.counted = task.running = len(task.calls)
    elif answer is not None:
        failed = sum(type(value) is Failure for value in answer.values)
        correct(done=failed - len(answer.values), failed=-failed)
    elif task.id and sent.cancelled():
        correct(cancelled=-task.counted)
    elif task.id and isinstance(sent._error(), TaskFailed):
        correct(failed=-task.counted)
    else:  # it has never got to the cluster, or its outcome is unknown
        correct()
        task.counted = 0
