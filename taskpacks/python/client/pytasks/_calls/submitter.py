"""Sends tasks to the cluster, for any number of futures at once.

Submitter sends tasks in batches: while one request is under way, the next batch gathers. So a single
call is sent at once, and a loop needs few requests. Its daemon thread starts when it is needed. Then a
Watcher waits for the results. A caller that waits for the only task sends it itself: see DirectCall.
"""

from __future__ import annotations

import atexit
import collections
import sys
import threading
import time
import weakref
from typing import Any

from .._base import interruptible, runtime, unread_calls
from .._display.meter import preparing
from .._engine.engine import Engine
from .._engine.future import here
from .._transport import shortcut
from .._transport.connection import is_temporary
from .._transport.nodes import VALUES, CallNodes
from .._values.failures import ClusterError
from . import inputs
from .locate import script_in, send_script
from .submission import Submission, new_key, post
from .watcher import Watcher

MAX_BATCH = 5000  # tasks; the API accepts 10,000
MAX_BATCH_BYTES = 8 << 20
MAX_EXPECTED, GATHER = 1000, 0.2  # a batch waits for at most so many tasks of a graph, and for so many seconds
MAX_SCRIPT_UPLOADS = 5  # for one batch: other scripts may push ours out again and again
MAX_FILE_UPLOADS = 20  # the same for files; an error names only one file of each task
IDLE = 60  # how long the thread waits for work, in seconds
SOON = 1  # the cluster usually queues a task within this time, in seconds
STREAK = 8  # after so many direct calls in a row, add expects another one and does not wake the thread
TICK = 0.01  # how often the thread then looks for a task that nobody waits for, in seconds
MAX_DIRECT = 4 << 10  # the size of a direct call, in bytes, because the answer repeats the arguments
DIRECT_WAIT = 0.5  # for its result, in seconds; the node's warnings about a task arrive no sooner
DIRECT_HEADERS = VALUES + ": exact\r\nIdempotency-Key: %s\r\n"
DIRECT_PAUSE = 1  # how long to make no direct calls after one had to be repeated, in seconds


class Submitter:
    """Queues tasks in the cluster."""

    ending = False  # True at the end of the program: nobody calls flush later, so add waits for each task

    def __init__(self, queue):
        self.queue = queue
        self.max_bytes = MAX_BATCH_BYTES  # of a batch; less after one was too large
        self.is_closed = False  # then the thread does not wait for work
        self.reset()

    def reset(self):
        """Forgets everything: a child process must not send the tasks of its parent."""
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.gathered = collections.deque()  # futures that no request has yet; guarded by changed
        self.sending = []  # the futures of the current request; guarded by changed
        self.thread = None  # guarded by changed, like the rest
        self.direct = None  # the future whose caller sends it right now
        self.direct_after = 0.0  # see DIRECT_PAUSE
        self.streak = 0  # direct calls since the thread has last had work
        self.is_urgent = False  # whether hurry has reserved the gathered futures for the thread
        self.is_ticking = False  # whether the thread wakes up within TICK
        self.expected = 0  # see expect

    def expect(self, count: int) -> None:
        """Lets the next batch wait for so many tasks. The leader then knows the readers of a graph's first tasks when
        it places those."""
        with self.lock:
            self.expected = min(count, MAX_EXPECTED)

    def add(self, future):
        """Sends the task of a future soon."""
        with self.lock:
            if self.thread is None:
                self.start()  # before anything else changes, because it fails if there are too many threads
            alone = self.thread is None
            if self.direct is not None:
                self.hurry()  # so that the tasks stay in order
            self.gathered.append(future)
            count = len(self.gathered)
            if not self.sending and not 1 < count < self.expected and (count > 1 or not self.is_ticking):
                self.changed.notify_all()
        if alone:
            self.send_gathered()
        elif Submitter.ending:
            self.wait_for(future)

    def call(self, future):
        """Sends the task of a future in this thread if it is the only one, and waits a moment for the result."""
        try:
            with self.lock:
                is_alone = not self.sending and len(self.gathered) == 1 and self.gathered[0] is future
                if not is_alone or self.thread is None or self.is_urgent or time.monotonic() < self.direct_after:
                    return
                if not can_be_direct(future.request, self.queue.nodes):
                    return
                call = future.direct = DirectCall(future.request, self.queue.nodes)
                self.direct = future
                self.gathered.remove(future)
            if call.attempt():
                with self.lock:
                    if self.direct is future:
                        future._id = call.answer["id"]  # the request stays, in case Ctrl-C comes before the result
                        future.finish(call.answer)
                    if self.direct is future:  # a signal handler may have called hurry
                        self.direct, self.streak = None, self.streak + 1
                        future.queued(future._id)
        finally:
            if future.request is not None:
                self.hurry()

    def hurry(self):
        """Makes the thread send all tasks now, including that of a direct call."""
        with self.lock:
            future = self.direct
            if future is not None:
                if future.direct.answer is None:
                    self.direct_after = time.monotonic() + DIRECT_PAUSE
                if future not in self.gathered:
                    self.gathered.appendleft(future)
                self.direct = None
            self.is_urgent = bool(self.gathered)
            if self.gathered and not self.sending:
                self.changed.notify_all()

    def start(self):
        """Starts the thread, unless the program ends and Python starts no more threads. The caller holds changed."""
        thread = threading.Thread(target=self.run, name="pytasks submit", daemon=True)
        try:
            thread.start()
        except RuntimeError as err:
            if threading.main_thread().is_alive() and "interpreter shutdown" not in str(err):
                raise
            return
        self.thread = thread
        flush_at_end_of_child()

    def close(self):
        with self.changed:
            self.is_closed = True
            self.changed.notify_all()

    def remove(self, future):
        """Takes a future back. Returns False if its task may already be in the cluster."""
        with self.changed:
            if future.direct is not None:
                return False
            try:
                self.gathered.remove(future)
            except ValueError:
                return False
            if not self.gathered:
                self.changed.notify_all()  # for flush
            return True

    def wait_for(self, future):
        """Waits until the cluster has the task of a future, or the future is done."""
        self.wait_until(lambda: future.is_queued() or future not in self.gathered and future not in self.sending)

    def wait_a_moment(self, future):
        """Is like wait_for, but gives up after the usual time."""
        if not future.is_queued():
            self.hurry()
            interruptible.wait_for(self.changed, lambda: future.is_queued() or future.done(), SOON)

    def wait_until(self, condition):
        self.hurry()
        if self.thread is threading.current_thread():  # a done-callback
            self.send_gathered()
        if interruptible.wait_for(self.changed, condition, SOON):
            return
        with runtime.waiting():  # the queue may be full, and then other tasks need the CPUs of this one
            interruptible.wait_for(self.changed, condition)

    def run(self):
        here.hand_over = self.send_gathered
        while True:
            with self.changed:
                self.sending = []
                self.changed.notify_all()  # for flush and wait_for
                if not self.wait_for_work():
                    self.thread = None
                    return
                if self.expected:
                    self.changed.wait_for(lambda: len(self.gathered) >= self.expected, GATHER)
                    self.expected = 0
                    continue  # the tasks may have been taken back
                texts = self.gathered[0].request.args.values()
                batch = self.sending = self.take() if self.queue.nodes.has_values(texts) else []
            if not batch:  # the next calls may become ready at the same time
                self.queue.nodes.wait_for_values(texts)
                continue
            self.send(batch)
            del batch  # so that futures which the program has not kept can log their errors

    def wait_for_work(self):
        """Returns False if the thread must end. The caller holds changed."""
        self.streak = seen = 0
        while not self.gathered:
            if self.is_closed and self.direct is None:
                return False
            self.is_ticking, self.is_urgent, seen = self.streak > max(seen, STREAK), False, self.streak
            is_in_use = self.changed.wait(TICK if self.is_ticking else IDLE) or self.is_ticking
            self.is_ticking = False
            if not is_in_use and not self.gathered and self.direct is None:
                return False
        return True

    def send_gathered(self):
        """Sends tasks in the caller's thread."""
        while self.gathered:
            with self.changed:
                batch = self.take()
                self.sending = [*self.sending, *batch] if self.thread is not None else []
            self.send(batch)

    def take(self):
        """Returns the next futures that fit into one request."""
        batch, size, nodes = [], 0, self.queue.nodes
        while self.gathered and len(batch) < MAX_BATCH:
            size += self.gathered[0].request.size
            if batch and size > self.max_bytes:
                break
            if batch and nodes.outbox is not None and not nodes.has_values(self.gathered[0].request.args.values()):
                break  # its values may be waiting for the room that the earlier tasks will leave in the quota
            future = self.gathered.popleft()
            batch.append(future)
            if future.direct is not None:  # it is the first one, and has a request of its own
                break
        return batch

    def send(self, batch):
        """Sends futures. Afterwards, each of them is queued or has failed."""
        parts = collections.deque([batch])
        try:
            self.send_parts(parts)
        except BaseException as err:  # nobody else would notice
            for future in [future for part in parts for future in part]:
                future.fail(err)
            if threading.current_thread() is not self.thread and not isinstance(err, Exception):
                raise

    def send_parts(self, parts):
        """Sends lists of futures in order, and removes them from parts. The cluster takes all tasks of a request or
        none. So if it refuses some, this sends the others again, and if it does not say which, it sends halves."""
        uploads = resent = 0
        while parts:
            batch = parts[0] = self.with_folders(self.with_values(parts[0]))
            try:
                if any([future.request.inputs for future in batch]):
                    batch = parts[0] = inputs.without_orphans(batch, self.queue.nodes)
                if batch:
                    self.post(batch)
                parts.popleft()
                continue
            except ClusterError as caught:
                err = caught.with_traceback(None)  # its frames would keep the futures alive
            faults = [fault for fault in err.errors or () if isinstance(fault, dict) and "task" in fault]
            if len(batch) > 1 and not faults and (err.status in (409, 413) or err.code == "queue_full"):
                # One task has an id that is taken, or the tasks are too large or too many together.
                if err.status == 413:
                    self.max_bytes = min(self.max_bytes, sum(future.request.size for future in batch) // 2)
                parts[0] = batch[len(batch) // 2:]
                parts.appendleft(batch[: len(batch) // 2])
            elif is_temporary(err):  # do not wait again for each batch
                with self.changed:
                    self.sending = [*self.sending, *self.gathered]
                    parts.append(list(self.gathered))
                    self.gathered.clear()
                raise err
            elif resent < MAX_FILE_UPLOADS and self.send_files(err):
                resent += 1
            else:
                again = self.send_scripts(batch, err) if uploads < MAX_SCRIPT_UPLOADS else None
                uploads += again is not None
                parts[0] = refuse(batch, err, faults) if again is None else again

    def with_values(self, batch: list[Any]) -> list[Any]:
        """Waits for the values of futures. Returns those whose values have arrived, and fails the others."""
        nodes = self.queue.nodes
        if nodes.outbox is None:
            return batch
        errors = [nodes.wait_for_values(future.request.args.values()) for future in batch]
        for future, error in zip(batch, errors):
            if error is not None:
                future.fail(error)
            else:
                future.request = future.request.with_names(nodes)
        return [future for future, error in zip(batch, errors) if error is None]

    def with_folders(self, batch: list[Any]) -> list[Any]:
        """Is like with_values, for the folders of futures."""
        errors: dict[Any, Exception] = {}
        for future in [future for future in batch if future.request.folder is not None]:
            version = future.request.folder
            try:
                if version not in errors:
                    future.request = future.request.with_folder(self.queue.nodes)
            except Exception as err:
                errors[version] = err
            if version in errors:
                future.fail(errors[version])
        return [future for future in batch if future.request.folder not in errors] if errors else batch

    def post(self, batch):
        """Queues the tasks of futures with one request."""
        direct, batch[0].direct = batch[0].direct, None
        answer = direct and direct.confirm()
        if answer is None:
            calls = [future.request for future in batch]
            if any([call.inputs for call in calls]):
                positions = {id(future): position for position, future in enumerate(batch)}
                calls = [call.with_ids(positions) for call in calls]
            answer = post(self.queue.nodes, calls)
            if "ignored the unknown field inputs" in answer.get("warnings", ()):  # it could not ask for the level
                raise inputs.too_old()
        if len(answer.get("ids", ())) != len(batch):
            raise ClusterError("The answer to POST /tasks/batch is not from a pytasks node.")
        for future, name in zip(batch, answer["ids"]):
            future.queued(name)
        for warning in answer.get("warnings", ()):
            print("pytasks: %s" % warning, file=sys.stderr)
        self.queue.watcher.add(batch)

    def send_files(self, err):
        """If an error says that the cluster has dropped our files, sends them again, and returns True."""
        from .._transport.transfer import send_again

        return send_again(self.queue.nodes, err)

    def send_scripts(self, batch, err):
        """If an error says that the cluster lacks scripts, sends them, and returns the futures to send again.
        Otherwise, returns None."""
        lacking = {
            script_in(batch[fault["task"]].request)
            for fault in err.errors or () if isinstance(fault, dict) and fault.get("code") == "unknown_release"
        }
        if not lacking or None in lacking:
            return None
        for script in lacking:
            try:
                with preparing.during():
                    send_script(script, self.queue.nodes)
            except ClusterError as refused:
                refused.__suppress_context__ = True  # hides err, because a missing script is normal
                for future in batch:
                    if script_in(future.request) is script:
                        future.fail(use_installed(future.request, refused) if refused.status == 403 else refused)
                batch = [future for future in batch if script_in(future.request) is not script]
        return batch

    def flush(self):
        """Waits until every task is in the cluster or has failed. Returns the futures that it has waited for."""
        with self.changed:
            self.hurry()
            futures = [*self.sending, *self.gathered]
        self.wait_until(lambda: not self.gathered and not self.sending)
        return futures


# ---- Direct calls ----


def can_be_direct(request: Submission, nodes: Any) -> bool:
    """Reports whether a call needs nothing but one small request."""
    if request.size > MAX_DIRECT or request.inputs or request.folder is not None or not shortcut.is_possible(nodes):
        return False
    if nodes.outbox is not None:
        texts = request.args.values()
        if not nodes.has_values(texts) or nodes.wait_for_values(texts) is not None:
            return False
        if request.with_names(nodes) is not request:
            return False
    # A task tells its node when it waits. The node would lend the task's CPUs for ?wait=, too.
    if runtime.runtime.current() is not None or (nodes.token or "").startswith("task-"):
        return False
    if nodes.login is not None:
        return bool(nodes.login.began <= time.time() < nodes.login.renew_at - 1)
    return not nodes.token or not nodes.renewal.is_due(nodes.token)


class DirectCall:
    """Runs a single call with one request to POST /task, in the thread that waits for its result.

    That thread makes one attempt, and handles only a success. In every other case the Submitter's thread takes over. It
    repeats the request with the same Idempotency-Key to learn the task's id, and continues as for any other task."""

    def __init__(self, request: Submission, nodes: Any) -> None:
        self.nodes, self.body, self.key = nodes, request.as_json().encode(), new_key()
        self.answer: Any = None  # the task, as the API describes it

    def attempt(self) -> bool:
        """Sends the request. Returns True if the answer has the result, and there is nothing else to do."""
        text = shortcut.exchange(self.nodes, "POST", "/task?wait=%s" % DIRECT_WAIT, self.body, DIRECT_HEADERS % self.key)
        if text is None:
            return False
        try:
            task = self.nodes.decode(text)
        except (ValueError, RecursionError, MemoryError):
            return False  # the Watcher explains it
        if not isinstance(task, dict) or "id" not in task:
            return False
        self.answer = task
        self.nodes.learn()
        # A result with a preview may be in a file.
        return task.get("status") == "SUCCESS" and "result" in task and not ("warnings" in task or b'"preview"' in text)

    def confirm(self) -> dict[str, Any] | None:
        """Makes sure that the cluster has the task, and returns what POST /tasks/batch would answer. Returns None if
        the cluster refuses it: only the errors of a batch say what to repair."""
        try:
            task = self.answer or self.nodes.request("POST", "/task", self.body, {"Idempotency-Key": self.key})
        except ClusterError as err:
            if is_temporary(err) or err.status >= 500:
                raise
            return None
        if "id" not in task:
            raise ClusterError("The answer to POST /task is not from a pytasks node.")
        return {"ids": [task["id"]], "warnings": task.get("warnings", ())}


# ---- Refusals ----


def use_installed(request: Submission, err: ClusterError) -> ClusterError:
    """Returns the error for a task whose code the caller may not send."""
    if not err.code:
        return err  # it is from a proxy
    if "workers" in request.args and ".call." in request.type:
        return err  # the call of an Executor has no installed code
    text = (
        "%s Your program has to send its own copy of the code for this call. If the pack is installed, call cluster.%s"
        " instead."
    )
    better = ClusterError(text % (err, request.type), err.code, err.status)
    better.__suppress_context__ = True
    return better


def refuse(batch: list[Any], err: ClusterError, faults: list[Any]) -> list[Any]:
    """Passes an error to the futures that it is about, and returns the futures to send again."""
    if len(batch) == 1 and err.status == 413:
        err = too_large(batch[0].request, err)
    if len(batch) == 1 or not faults:
        refused = dict.fromkeys(range(len(batch)), err)
    else:
        refused = {fault["task"]: type(err)(fault["message"], err.code, err.status, [fault]) for fault in faults}
    if not any(0 <= index < len(batch) for index in refused):
        raise err  # sending the same again would not help
    return [future for index, future in enumerate(batch) if index not in refused or future.refuse(refused[index])]


def is_too_large(err: BaseException) -> bool:
    """Reports whether a node or a proxy has refused a request for its size."""
    return isinstance(err, ClusterError) and err.status == 413


def too_large(request: Submission, err: ClusterError) -> ClusterError:
    """Returns the error for a task whose arguments are too large."""
    text = "The call of %s is too large: it has %.1f MiB as JSON. %s"
    if err.code:  # else it is from a proxy, whose limit is also for files
        text += " Pass large data as a pytasks.File. The flags --max-args and --max-body of the nodes set the limits."
    return ClusterError(text % (request.type, request.size / 2**20, err), err.code, err.status, err.errors)


# ---- Queues, and the end of the program ----


class Queue:
    """The queue of a cluster."""

    def __init__(self, nodes, is_listed=True):
        self.nodes = nodes
        self.submitter, self.watcher = Submitter(self), Watcher(nodes)
        self.engine = Engine(inputs.Tasks())  # for the calls of @task
        if is_listed:
            queues.add(self)

    def for_call(self, token):
        """Returns the Queue that the running code must use, with this token. None leaves the token to the login. In a
        process that calls share, each has a Queue of its own."""
        queue, scope = self, runtime.scope()
        if scope is not None and token is not None:
            queue = scope.queues.get(self)
            if queue is None:
                queue = scope.queues.setdefault(self, Queue(CallNodes(self.nodes), is_listed=False))
        elif scope is not None:
            scope.queues[self] = self
        if token is not None:
            queue.nodes.token = token
        return queue

    def close(self):
        """Lets the threads end, because the token has ended with its call."""
        self.submitter.close()
        self.watcher.close()


def current_queues():
    """Returns the Queues that the running code may have used."""
    scope = runtime.scope()
    return list(queues if scope is None else scope.queues.values())


queues: "weakref.WeakSet[Queue]" = weakref.WeakSet()


def start_again():
    """Runs in a child process after a fork, where the threads of the parent do not exist."""
    for queue in {*queues, *current_queues()}:
        queue.submitter.reset()
        queue.watcher.reset()
        queue.engine = Engine(inputs.Tasks())


before_flush: list = []  # functions that start the calls that are still due; they get True if the program has failed


def flush(failed, ending=False):
    """Waits until the cluster has all tasks. Returns a message about the calls that were lost without the program
    knowing, or ""."""
    for function in before_flush:
        function(failed)
    for queue in current_queues():
        queue.engine.join()
    Submitter.ending = Submitter.ending or ending
    futures = [queue.submitter.flush() for queue in current_queues()]
    for queue in () if failed else current_queues():
        queue.watcher.wait_for_files()
    message = unread_calls.take()
    del futures  # only now, so that there is one message instead of one for each
    return message


def flush_at_end_of_task():
    """Fails a task if a call that it has made is lost. An exception of the task itself says more, so that stays."""
    failed = sys.exc_info()[1] is not None
    message = flush(failed)
    if message and not failed:
        raise ClusterError(message)
    if message:
        unread_calls.log.error("%s", message)


def flush_at_exit():
    interactive = hasattr(sys, "ps1")  # then an earlier exception has not ended the program
    try:
        message = flush(hasattr(sys, "last_value") and not interactive, ending=True)
    except KeyboardInterrupt:
        unsent = sum(len(queue.submitter.sending) + len(queue.submitter.gathered) for queue in list(queues))
        message = "interrupted: up to %d tasks were not submitted" % unsent
    if message:
        print("pytasks: %s" % message, file=sys.stderr)


def flush_at_end_of_child():
    """Calls flush_at_exit when a process of multiprocessing ends. It may end without the functions of atexit."""
    multiprocessing = sys.modules.get("multiprocessing.process")
    if multiprocessing and multiprocessing.parent_process():
        from multiprocessing.util import Finalize

        Finalize(None, flush_at_exit, exitpriority=0)


runtime.register_at_fork(after_in_child=start_again)
atexit.register(flush_at_exit)
runtime.call_ended.append(flush_at_end_of_task)
