"""Workflows: tasks that use each other's results.

Inside the block of a workflow, submit and map start nothing. They add a step to the workflow, and return a Step that
other calls can take as an argument. The end of the block sends all steps in one request.
"""

import asyncio
import concurrent.futures
import json
import re
import sys
import time
from typing import Dict, Optional
from urllib.parse import quote

from .._base import runtime
from .._calls.arguments import STEP_TEXT, has_item, share
from .._calls.future import FINAL, SKIPPED
from .._calls.locate import locate, script_in, send_script
from .._calls.options import MAP_OPTIONS
from .._calls.inputs import refuse_in
from .._calls.received import readable, without_tags
from .._calls.submission import post, write_object
from .._calls.submitter import use_installed
from .._display.meter import Meter
from .._display.screens import display
from .._program.script import _scripts as scripts
from .._transport.backoff import Backoff
from .._transport.connection import is_temporary
from .._values.failures import ClusterError, explain_type
from .._values.plain import Tagged, dump
from .function import block
from .steps import Placeholder, Step, condition, item, line_of_caller, refuse_texts

POLL = 10  # how long one request waits for the end of a workflow, in seconds
MAX_NAME = 60  # characters in the name of a step; the API allows a few more, for a number at the end
BAR_INTERVAL = 1  # how often the progress bar asks how far the workflow is, in seconds


def workflow(name: str) -> "Workflow":
    """Starts several tasks that use each other's results. The cluster runs them in the right order, even if this
    program ends:

        with workflow("nightly") as night:
            orders = load.submit("2026-12-24")
            paid = charge.map(orders)               # runs charge for each item of the result
            text = report.submit(paid, first=orders[0]["id"])
        print(text.result())

    The tasks start at the end of the block. If the block raises an error, nothing is sent. These options are for
    steps, as in charge.options(on_failure="continue").map(orders):

    when=step, when=step["ready"]: run the step only if this result is true.
    when=step["status"] == "open": run it only if this value is "open".
    when="failure": run it only if a step that it waits for has failed.
    when="always": run it whether the steps before it fail or not.
    after=step, after=[a, b]: also wait for steps whose results the call does not use. after=night means all steps so
    far.
    on_failure="continue": if the step fails, the steps after it run, and get None as its result.
    name="charge-cards": the name of the step. The default is the name of the function.
    """
    return Workflow(name)


class Workflow:
    """A workflow. See the function workflow."""

    def __init__(self, name, cluster=None, id=None):
        if not isinstance(name, str):  # perhaps it was used as a decorator
            raise TypeError('workflow(%r): use it with a name, as in `with workflow("nightly"):`' % (name,))
        self.name = name
        self.steps: Dict[str, Step] = {}  # by name
        self._cluster, self._id = cluster, id  # the cluster is that of the first step
        self._state = "its block has not ended yet"  # why it has no id
        self._token = None  # while the block is open
        self._tasks: dict = {}  # the ids of the tasks of the steps, by name

    @property
    def is_open(self) -> bool:
        """Whether the block has not ended, so that calls in it become steps."""
        return self._token is not None

    def __repr__(self):
        return "<workflow %s %s>" % (self.name, self._id or "(not sent)")

    # ---- The block ----

    def __enter__(self) -> "Workflow":
        if runtime.runtime.importing:
            raise RuntimeError(
                "the cluster imports this file, so it must not start workflows outside of functions:"
                ' put them below `if __name__ == "__main__":`'
            )
        if self.steps or self._id:
            raise RuntimeError(
                "the block of the workflow %s has already run: create a new one with workflow(%r)" % (self.name, self.name)
            )
        self._token = block.set(self)
        return self

    def __exit__(self, kind, error, _):
        self._leave(kind)
        if kind is None:
            self._send()

    async def __aenter__(self) -> "Workflow":
        return self.__enter__()

    async def __aexit__(self, kind, error, _):
        self._leave(kind)
        if kind is None:
            await asyncio.get_running_loop().run_in_executor(None, self._send)

    def _leave(self, kind):
        block.reset(self._token)
        self._token = None
        if kind is not None:
            self._state = "it was not sent, because its block raised a %s" % kind.__name__

    def _add(self, task, args, kwargs, each=None):
        """Adds a call of a pytasks._api.function.RemoteTask. With each, which is JSON, it is called for each item."""
        chosen = task.cluster._chosen()
        if self._cluster not in (None, chosen):
            raise ValueError("%s is on a different cluster than the steps before it" % task.type)
        self._cluster = chosen
        options = task.step_options
        request = task.describe(args, kwargs)
        refuse_in("a workflow", request)
        if task.folder_choice(chosen._queue.nodes).root:
            raise TypeError(
                "a workflow runs without this program, so its steps cannot have a folder: pass futures from one call to"
                " the next instead, or use %s.options(folder=False)" % task.type.rpartition(".")[2]
            )
        refuse_texts(write_object(request.args), [item, *self.steps.values()])
        wrong = {"id", "delay", "eta"} & request.options.keys()
        if wrong:
            raise TypeError("steps of a workflow cannot have the option %s" % wrong.pop())
        name = options.get("name") or re.sub(r"[^A-Za-z0-9_]", "_", task.type.rpartition(".")[2])[:MAX_NAME]
        if name in self.steps and "name" in options:
            raise ValueError("the workflow has another step with the name %s" % name)
        count, first = 1, name
        while name in self.steps:
            count += 1
            name = "%s_%d" % (first, count)
        more = {"name": dump(name)}
        if each is not None:
            more["each"] = each
        if "when" in options:
            more["if"] = task.encode(condition(options["when"]), "when")
        if "on_failure" in options:
            more["on_failure"] = dump(options["on_failure"])
        if "after" in options:
            more["after"] = dump(self._names(options["after"]))
        step = self.steps[name] = Step(self, name, request.with_options(more), line_of_caller())
        return step

    def _names(self, after):
        if after is self:
            return list(self.steps)
        steps = list(after) if isinstance(after, (list, tuple, set)) else [after]
        if not all(isinstance(step, Step) and step._workflow is self for step in steps):
            raise TypeError("after=%r: use a step of this workflow, or a list of them" % (after,))
        return [step.name for step in steps]

    def _map(self, task, iterables, options):
        """Adds a call of map. Its items are either a list in this program, or the result of another step."""
        misplaced = dict(task.map_options)
        if options.keys() & set(MAP_OPTIONS):
            positional = 0 if has_item(options) else len(iterables)
            misplaced.update(task.split(options, task.current_signature(), positional))
        for option in misplaced:
            hint = {
                "errors": 'write f.options(on_failure="continue").map(...)',
                "unpack": 'name the arguments, as in f.map(step, order=item["id"]), with `from pytasks import item`',
            }
            raise TypeError("map has no option %s in a workflow: %s" % (option, hint.get(option, "leave it out")))
        if not iterables:
            raise TypeError("map needs a step, or a list of items")
        if not any(isinstance(items, Placeholder) for items in iterables):
            # One by one, because a generator may change an item after it has yielded it.
            write, texts = task.current_parameters().write_item, []
            for n, values in enumerate(zip(*iterables)):
                if len(values) == 1:
                    texts.append(write(values[0], "items[%d]" % n, task.cluster))
                else:
                    parts = (write(value, "items[%d][%d]" % (n, m), task.cluster) for m, value in enumerate(values))
                    texts.append("[%s]" % ",".join(parts))
            each = "[%s]" % ",".join(texts)
            items = [item[n] for n in range(len(iterables))] if len(iterables) > 1 else [item]
        elif len(iterables) > 1:
            raise TypeError("map takes only one step: let a task combine the lists first")
        else:
            each, items = task.encode(iterables[0], "items"), [item]
        if has_item(options):
            items = []
        options = {name: share(value, STEP_TEXT) for name, value in options.items()}
        return self._add(task, items, options, each)

    def _send(self):
        """Sends the workflow. The cluster starts it once, even if the request has to be repeated."""
        if not self.steps:
            raise ValueError("the workflow %s has no steps: call submit or map of a task in its block" % self.name)
        self._state = "the cluster has refused it"
        nodes = self._cluster._queue.nodes
        sent: set = set()
        while self._id is None:
            try:
                answer = post(nodes, [step._request for step in self.steps.values()], self.name)
                self._id = answer["id"]
                for warning in answer.get("warnings", ()):
                    print("pytasks: %s" % warning, file=sys.stderr)
            except ClusterError as err:
                lacking = {
                    script_in(step._request): step
                    for fault, step in self._faults(err) if fault.get("code") == "unknown_release"
                }
                if not lacking or None in lacking or lacking.keys() & sent:
                    raise self._explain(err) from None
                for script, step in lacking.items():
                    try:
                        send_script(script, nodes)
                    except ClusterError as refused:
                        raise (use_installed(step._request, refused) if refused.status == 403 else refused) from None
                    sent.add(script)

    def _faults(self, err):
        """Returns pairs: what is wrong with a step, and the step. err is the error of the cluster."""
        steps = {"#%d" % (n + 1): step for n, step in enumerate(self.steps.values())}  # used if a name is invalid
        steps.update(self.steps)
        faults = [fault for fault in err.errors or () if isinstance(fault, dict)]
        return [(fault, steps[fault["step"]]) for fault in faults if fault.get("step") in steps]

    def _explain(self, err):
        """Adds the step and its line to an error of the cluster."""
        for fault, step in self._faults(err):
            refusal = type(err)(fault["message"], err.code, err.status, [fault])
            better = explain_type(refusal, without_tags(step._request.as_json()))
            return type(err)("%s, step %s: %s" % (step._line, step.name, better), err.code, err.status, err.errors)
        return err

    # ---- After the block ----

    @property
    def id(self) -> str:
        """The id of the workflow. With it, cluster.workflow(id) finds it from any program."""
        if self._id is None:
            raise RuntimeError("the workflow %s has no id: %s" % (self.name, self._state))
        return self._id

    @property
    def url(self) -> str:
        """The address of the workflow's page on the dashboard."""
        return "%s/#workflow/%s" % (self._cluster._queue.nodes.in_turn()[0], self.id)

    @property
    def status(self) -> str:
        """STARTED, SUCCESS, FAILURE or REVOKED, which means cancelled."""
        return self.info()["status"]

    def __getitem__(self, name: str) -> "Step":
        """Returns the step with a name."""
        return self.steps[name]

    def info(self) -> dict:
        """Everything that the cluster knows about the workflow, as GET /workflows/:id describes it."""
        info = self._ask("")
        return readable(dict(info)) if type(info) is Tagged else info

    def _ask(self, query, wait=0, patience=None):
        path = "/workflows/%s%s" % (self.id, query)
        nodes = self._cluster._queue.nodes
        info = nodes.decode(nodes.read("GET", path, wait=wait, patience=patience))
        self._tasks = {step["name"]: step["task"] for step in info["steps"]}
        return info

    def wait(self, timeout: Optional[float] = None) -> str:
        """Waits until the workflow has ended, and returns its status. On terminals and in notebooks, a progress bar
        shows how far it is."""
        end = float("inf") if timeout is None else time.monotonic() + timeout
        meter, backoff = Meter(self.name), Backoff()
        with runtime.waiting(), display.showing(meter):
            while True:
                pause = max(0, min(end - time.monotonic(), BAR_INTERVAL if meter.is_listed else POLL))
                asked = time.monotonic()
                try:
                    info = self._ask("?results=0&wait=%dms" % (pause * 1000), pause, patience=0)
                except ClusterError as err:
                    if not is_temporary(err):
                        raise
                    info = self._ask("?results=0")  # a proxy may cut off only the requests that wait
                total = finished = failed = 0
                for step in info["steps"]:
                    status = step["status"]
                    parts = step.get("parts") or {
                        "total": 1, "finished": status in (*FINAL, SKIPPED), "failed": status == "FAILURE",
                    }
                    total, finished, failed = total + parts["total"], finished + parts["finished"], failed + parts["failed"]
                meter.total, meter.done, meter.failed = total, finished - failed, failed
                if info["status"] != "STARTED":
                    return info["status"]
                if time.monotonic() >= end:
                    raise concurrent.futures.TimeoutError("the workflow %s has not ended in time" % self.name)
                self._cluster._queue.nodes.keep_token_valid()
                if time.monotonic() - asked < pause / 2:  # the node did not wait, for example because it shuts down
                    backoff.pause()

    def result(self, timeout: Optional[float] = None):
        """Waits until the workflow has ended, and returns the result of its last step. If the workflow has failed, it
        raises the error of the first step that failed."""
        status = self.wait(timeout)
        if status == "REVOKED":
            raise concurrent.futures.CancelledError("the workflow %s was cancelled" % self.name)
        if status == "FAILURE":
            failed = [step["name"] for step in self._ask("?results=0")["steps"] if step["status"] == "FAILURE"]
            raise self.steps[failed[0]].exception()
        return list(self.steps.values())[-1].result()

    def __await__(self):
        return asyncio.get_running_loop().run_in_executor(None, self.result).__await__()

    def cancel(self) -> bool:
        """Cancels all tasks of the workflow. Returns False if it has ended."""
        try:
            self._cluster._queue.nodes.request("POST", "/workflows/%s/cancel" % self.id, b"")
        except ClusterError as err:
            if err.status == 409:
                return False
            raise
        return True

    def delete(self) -> None:
        """Deletes a finished workflow with its tasks, results, logs and files. Raises a ClusterError if it still
        runs."""
        self.info()  # raises an error if there is no such workflow
        try:
            self._cluster._queue.nodes.request("DELETE", "/workflows/%s" % self.id)
        except ClusterError as err:
            if err.status != 404:  # if the answer to the first request was lost, the second one finds nothing
                raise

    def rerun(self, step=None, *, changed: bool = False) -> "Workflow":
        """Runs the failed steps of a finished workflow again. With a step or its name, it runs that step; with
        changed=True, the steps whose code has changed. All steps after them run again, too. The others keep their
        results.

        The steps run with the current code: that of this program if it defines their functions, or else the installed
        pack."""
        before = self._ask("?results=0")
        self._send_code({step["type"] for step in before["steps"]})
        if step is not None:
            body = {"from": step if isinstance(step, str) else step.name}
        else:
            body = {"only": "changed" if changed else "failed"}
        try:
            self._cluster._queue.nodes.request("POST", "/workflows/%s/rerun" % self.id, json.dumps(body).encode())
        except ClusterError as err:
            # If the answer to the first request was lost, the second one finds the workflow running.
            if err.code != "unfinished" or self._ask("?results=0")["reruns"] == before["reruns"]:
                raise
        self._tasks = {}  # the steps that run again have new ones
        return self

    def _send_code(self, types):
        """Makes sure that the cluster has the current code of the scripts with these task types."""
        nodes = self._cluster._queue.nodes
        for task in list(runtime.tasks.values()):
            try:
                type, release = locate(task, self._cluster)
            except ValueError:  # the cluster cannot run it, so the workflow does not use it
                continue
            if type not in types or release not in scripts:
                continue
            try:
                nodes.request("GET", "/packs/%s?release=%s" % (scripts[release].name, quote(release)))
            except ClusterError as err:
                if err.status != 404:
                    raise
                send_script(scripts[release], nodes)


def find(cluster, id):
    """Returns the Workflow with an id, or the newest one with a name."""
    if not re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", id):
        named = cluster._queue.nodes.request("GET", "/workflows?limit=1&name=" + quote(id, safe=""))["workflows"]
        if not named:
            raise ClusterError("there is no workflow with the name %s" % id, "not_found", 404)
        id = named[0]["id"]
    found = Workflow("", cluster, id)
    info = found.info()
    found.name, found._id = info.get("name", ""), info["id"]
    found.steps = {name: Step(found, name) for name in found._tasks}
    return found


Workflow.__module__ = workflow.__module__ = "pytasks"
