"""The future of a task on the cluster."""

import concurrent.futures
import contextlib
import copy
import json
import os
import threading
from typing import Optional
from urllib.parse import quote

from .._base import interruptible
from .._base.unread_calls import Loss, Reporter, log
from .._engine.future import REQUEST, Future, blocking, polled
from .._values.failures import ClusterError, RunCancelled, explain_type, failure_of
from .._values.plain import Tagged
from .received import Received, readable, without_tags

FINAL = ("SUCCESS", "FAILURE", "REVOKED")
UNSTARTED = ("SCHEDULED", "PENDING")
SKIPPED = "SKIPPED"
INTERMEDIATE = "Task %s has the option readers, so only other tasks can take its result. To read it, leave the option out."


def status_of(task):
    """Returns the status of a task. The API describes skipped steps of workflows as a kind of cancelled tasks."""
    return SKIPPED if task.get("reason") == "skipped" else task["status"]


class Progress:
    """What a running task has reported: fraction is from 0 to 1. data is a JSON value that came with it, or None."""

    __slots__ = ("fraction", "text", "data")

    def __init__(self, fraction: float, text: str, data: object = None):
        self.fraction, self.text, self.data = fraction, text, data

    def __repr__(self):
        return "Progress(%r, %r)" % (self.fraction, self.text)


class TaskFuture(Future):
    """A task on the cluster.

    It works like the futures of concurrent.futures, for example with as_completed and wait, and you can
    await it. If the task fails, result() raises a TaskFailed. As an argument of another call, it stands for its result.

    If an await is cancelled, for example by a timeout or because a browser has disconnected, the task
    continues. To stop it, call cancel().
    """

    _printer = None  # shows what the task prints, see _runs/output.py
    _run = None  # the Run that counts it, unless its map does
    _is_earlier = False  # its task is from an earlier start of the run
    _has_printed = False  # it has finished with a log
    _has_output = False  # its result also has what the task has printed, so it is kept even if the task has readers
    _old_key = ""  # see _runs/calls.py
    _is_started = False  # the cluster has said so
    _folder = None  # the pytasks._folder.folder.Folder that gets its changes
    _is_outdated = None  # see Earlier.guard
    _changed = 0  # the size of its changes in the cluster, in bytes
    _attempt, _node = 0, ""  # the number and the node of its last attempt, once it has finished
    _lacks_input = False  # it is cancelled because one of its inputs is

    def __init__(self, queue, request=None, id=None, look_again=None):
        """Takes the task's Submission if it is not in the cluster yet, otherwise its id. If the cluster refuses it,
        look_again gets it and the error, and returns the Submission to try instead."""
        super().__init__()
        self.queue, self.request, self.look_again = queue, request, look_again
        if request is not None and request.folder is not None:
            self._folder = request.folder.folder
        self.direct = None  # a DirectCall, once the thread that waits for the result has sent the request
        self._id, self._task = id, None  # _task is the result of info once the task has finished
        self._status = ""  # one of FINAL, or SKIPPED
        self._args = None  # known if the future comes from cluster.tasks
        self._process = os.getpid()
        self._unread = None  # a Reporter if the task was not submitted
        self._acknowledged = False
        self._has_result = False  # then it never changes again, so reading it needs no lock

    def __repr__(self):
        return "<TaskFuture %s %s>" % (self._id or "(not sent yet)", "done" if self.done() else "pending")

    # ---- What the Submitter and the Watcher call ----

    def queued(self, id):
        self._id, self.request, self.look_again, self.direct = id, None, None, None

    def refuse(self, err):
        """Takes the reason why the cluster refuses the task. Returns True if the future has a new request that
        may work."""
        look_again, self.look_again = self.look_again, None
        if look_again is not None:
            refused = self.request
            try:
                self.request = look_again(refused, err)
            except Exception as better:  # this error is about the current parameters
                err = better.with_traceback(None)
            if self.request != refused:
                return True
        with contextlib.suppress(ValueError, RecursionError):  # the value cannot be shown
            err = explain_type(err, without_tags(self.request.as_json()))
        self.fail(err)
        return False

    def is_queued(self):
        """Reports whether the cluster has the task."""
        return self._id is not None

    def finish(self, task):
        """Takes the finished task, as the API describes it. If the task has succeeded, this keeps only its result,
        because programs may have many futures."""
        task = self._task or task  # info returns it without its tags
        self._status, self._attempt, self._node = status_of(task), task.get("attempt", 0), task.get("node", "")
        if "printed" in task:
            self._has_printed = True
        if self._folder and "changes" in task:
            self._changed = sum(file.size for file in task["changes"])
        with contextlib.suppress(concurrent.futures.InvalidStateError):  # cancel was faster
            if self._status == "SUCCESS" and "readers" in task and not self._has_output:
                self.set_result(Received(ClusterError(INTERMEDIATE % task["id"], "intermediate", 409)))
            elif self._status in ("SUCCESS", SKIPPED):
                self.set_result(None if self._status == SKIPPED else part_of(task, "result"))
                self._has_result = True
            elif task.get("reason") == "run_cancelled":
                self.set_exception(RunCancelled.of(task.get("run", "of this task")))
            elif self._status == "REVOKED":
                self._lacks_input = task.get("reason") == "input_failed"
                self._set_cancelled()
            else:
                self.set_exception(failure_of(task, self.queue.nodes.page_of(task["id"])))

    def fail(self, err):
        """Takes the reason why the result will never be known here."""
        if isinstance(err, ClusterError):
            # The futures of a batch fail together. Each needs an exception of its own, because raising one adds
            # to its traceback. A copy has no traceback, which would keep the future alive.
            err = copy.copy(err)
        if not self.is_queued() and not self.done():
            self._unread = Reporter(Loss("the task " + self.request.type, err))
            if self._acknowledged:
                self._acknowledge()
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            self.set_exception(err)

    def _when_done(self, callback):
        """Adds a callback that runs only if somebody keeps the future."""
        if self._id is None and not self.done():
            self.queue.submitter.hurry()  # callbacks must not run in a thread that calls result
        super().add_done_callback(callback)

    def _acknowledge(self):
        """Notes that the program knows if the task was not submitted, or does not want it."""
        self._acknowledged = True
        if self._unread is not None:
            self._unread.loss.acknowledge()

    def _open(self, value):
        return value.get() if type(value) is Received else value

    def _wait_until_queued(self):
        """Waits until the cluster has the task, or will never get it."""
        self._check_process()
        if self._engine is not None and not self._is_claimed and not self.done():  # an input may take long
            with blocking():
                interruptible.wait_for(self._condition, lambda: self._is_claimed or self.done())
        interruptible.wait_for(self._condition, lambda: self._call is None or self._sent or self.done())
        self.queue.submitter.wait_for(self)

    def _has_started(self):
        """Reports whether an attempt has begun. If the cluster does not say, it may have."""
        if not self._is_started and not self.done():
            self.queue.submitter.wait_a_moment(self)
            if self._id is None:
                return False
            with contextlib.suppress(ClusterError):
                if json.loads(self.queue.nodes.read("GET", self._path(), patience=0))["status"] in UNSTARTED:
                    polled[0] += REQUEST
                    return False
            self._is_started = True
        return True

    def _withdraw(self):
        """Cancels the task unless it has started. Returns whether it has."""
        if self._id is None and self.queue.submitter.remove(self):
            self._set_cancelled()
        elif not self._has_started() and self._id is not None:
            with contextlib.suppress(ClusterError):
                answer = self.queue.nodes.read("POST", self._path("/cancel?running=finish"), b"", patience=0)
                if json.loads(answer)["status"] == "REVOKED":
                    self._set_cancelled()
        return self.cancelled()

    def _path(self, rest=""):
        return "/task/" + quote(self.id, safe=":") + rest

    # ---- What users call ----

    def add_done_callback(self, fn):
        """Calls fn(future) when the task has finished, even if the program has dropped the future."""
        held, key = self.queue.watcher.held, object()

        def call(future):
            held.pop(key, None)
            try:
                fn(future)
            except BaseException as err:
                if isinstance(err, Exception) or threading.current_thread() is threading.main_thread():
                    raise
                log.exception("a callback of %r has raised an exception", future)  # the thread has other work

        held[key] = self
        self._when_done(call)

    @property
    def id(self) -> str:
        """The task's id. With it, cluster.task(id) finds the task from any program. Right after submit, this
        waits for a moment until the cluster has the task. If the call takes the future of a pool, it waits for that."""
        if self._id is None:
            self._wait_until_queued()
            if self._id is None:
                raise self.exception() or concurrent.futures.CancelledError()
        return self._id

    @property
    def url(self) -> str:
        """The address of the task's page on the dashboard."""
        return self.queue.nodes.page_of(self.id)

    @property
    def status(self) -> str:
        """SCHEDULED, PENDING, STARTED, RETRY, SUCCESS, FAILURE or REVOKED, which means cancelled. A step of a workflow
        can also be SKIPPED."""
        if self._engine is not None and self._id is None and not self._is_claimed and self.request.inputs:  # it waits here
            return "SCHEDULED" if not self.done() else "REVOKED" if self.cancelled() else "FAILURE"
        return self._status or status_of(self.info())

    @property
    def progress(self) -> Optional[Progress]:
        """What the running task last reported, or None."""
        progress = self.info().get("progress")
        return progress and Progress(progress["fraction"], progress.get("text", ""), progress.get("data"))

    @property
    def parent(self) -> Optional[str]:
        """The id of the task that has submitted this one, or None."""
        return self._describe().get("parent") or None

    @property
    def args(self) -> dict:
        """The arguments of the task, by name."""
        args = part_of(self._describe(), "args") if self._args is None else self._args
        return args.get() if type(args) is Received else args

    def info(self) -> dict:
        """Everything that the cluster knows about the task, as GET /task/:id describes it."""
        task = self._describe()
        return readable(dict(task)) if type(task) is Tagged else task

    def _describe(self):
        if self._task is None:
            task = self.queue.nodes.request("GET", self._path())
            if task["status"] not in FINAL:
                polled[0] += REQUEST
                return task
            self._task = task
        return self._task

    def logs(self, follow: bool = False):
        """Returns what the task has printed. With follow=True, returns an iterator that yields the lines
        while the task prints them."""
        if not follow:
            return self.queue.nodes.read("GET", self._path("/logs")).decode(errors="replace")
        from .._transport.log_stream import follow_log

        return follow_log(self.queue.nodes, self._path())

    def stack(self) -> str:
        """Returns the current stack trace of the running task, as text like a traceback. The task keeps running."""
        return self.queue.nodes.read("GET", self._path("/stack")).decode(errors="replace")

    def items(self):
        """Returns an iterator over the items of a task whose function is a generator. It yields them while the
        task runs. See TaskItems."""
        from .items import TaskItems

        return TaskItems(self)

    def running(self) -> bool:
        """Asks the cluster whether the task runs right now."""
        return not self.done() and self.status == "STARTED"

    def cancel(self) -> bool:
        """Cancels the task. If its code runs, it is stopped. Returns False if the task has finished."""
        if self.done():
            self._acknowledge()
            return self.cancelled()
        if self._id is None and (self._cancel_unsent() or self.queue.submitter.remove(self)):
            self._set_cancelled()
            return True
        try:
            self.queue.nodes.request("POST", self._path("/cancel"), b"")
        except ClusterError as err:
            if err.status == 409:  # it has just finished
                return False
            raise
        self._set_cancelled()
        return True

    def result(self, timeout=None):
        """Waits for the task and returns its result. Raises a TaskFailed if it failed."""
        if not self._has_result:
            with self._waiting():
                self._send(timeout)
                if not self._has_result:
                    return self._read(concurrent.futures.Future.result, timeout)
        self._sent = None
        return self._result.get() if type(self._result) is Received else self._result

    def exception(self, timeout=None):
        """Waits for the task and returns its exception, or None."""
        if self._has_result:
            return None
        with self._waiting():
            self._send(timeout)
            return self._read(concurrent.futures.Future.exception, timeout)

    def _send(self, timeout):
        """Gets the task on its way, because the caller is going to wait for it."""
        if self._id is None and not self.done():
            if timeout is None:
                self.queue.submitter.call(self)
            else:  # a request could take longer
                self.queue.submitter.hurry()

    def _read(self, get, timeout):
        """Calls get, and notes that the caller knows what happened to the task."""
        try:
            self._wait(timeout)
            value, self._sent = get(self, 0), None
            return self._open(value)
        finally:
            if self._unread is not None and self.done():
                self.queue.nodes.unanswered = None  # the program may try again
                self._acknowledge()

    def _check_process(self):
        if self._id is None and self._process != os.getpid():
            raise ClusterError("the process forked before the cluster had this task: wait for it in the parent")

    def _follow_here(self):
        if self._process != os.getpid():
            self._condition = type(self._condition)()  # a thread of the parent may have held the lock
            if not self.done():  # the threads that wait for results are in the parent
                self._check_process()
                self._process = os.getpid()
                self.queue.watcher.add([self])

    def _waiting(self):
        """Returns a context manager for code that blocks until the task is finished."""
        self._follow_here()
        return contextlib.nullcontext() if self.done() else blocking()

    def __await__(self):
        import asyncio  # here, because that is a quarter of the time to import the client

        loop = asyncio.get_running_loop()
        done = loop.create_future()

        def wake(_):
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(lambda: done.done() or done.set_result(None))

        held = self.queue.watcher.held
        held[done] = self  # the event loop has only a weak reference to the asyncio task that waits here
        try:
            self._when_done(wake)
            with self._waiting():
                yield from done  # if this is cancelled, the task continues: see TaskFuture
        finally:
            held.pop(done, None)
        if self.cancelled():
            raise asyncio.CancelledError()
        return self._read(concurrent.futures.Future.result, 0)


def part_of(task, name):
    """Returns the args or the result of a task, as a Received if it may have tags."""
    part = task[name]
    return Received(part) if type(task) is Tagged and type(part) in (list, dict) else part


TaskFuture.__module__ = "pytasks"
