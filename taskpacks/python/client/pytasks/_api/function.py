"""What a task can do on the cluster: remote, submit, stream, map and options."""

import contextvars
import copy
import itertools
import json
import time

from .._base import runtime, submitted
from .._base.signature import signature as signature_of
from .._calls import inputs
from .._calls.arguments import Parameters, Shared, shrink
from .._calls.future import TaskFuture
from .._calls.locate import locate, settings_for
from .._calls.options import MAP_OPTIONS, STEP_OPTIONS, ids_of, merge, takes, tasks_in
from .._calls.submission import SETTINGS, Submission
from .._environment.model_names import cached as cached_models
from .._folder import option as folder_option
from .._program.script import _scripts as scripts
from .._runs import calls as in_run, names
from .._transport.features import refusal
from .._transport.nodes import Nodes
from .._transport.tracing import current_traceparent
from .._values.failures import ClusterError
from .._values.files import File
from .._values.plain import encode

# The Workflow whose block the current code is in, or None.
block: contextvars.ContextVar = contextvars.ContextVar("pytasks_workflow", default=None)
NO_FOLDER = folder_option.Choice()


class RemoteTask:
    """A task type of a cluster, with the options for its next calls."""

    task = None  # the pytasks._api.task.Task, if its code is on this machine
    release = None  # where of_task has found that code
    noted = 0  # how many names of models add_models has known
    settings = None  # the JSON of settings_for, if all calls get the same
    run = None  # the Run of the map that has this copy
    is_fixed = False  # no code of the program runs between the items of that map
    frozen = None  # then all of them get this result of folder_option.snapshot

    def __init__(self, cluster, type, signature, options=None, parameters=None):
        self.cluster, self.type, self.signature = cluster, type, signature
        self.parameters = parameters or signature and Parameters.of_function(type, signature, False)
        self._options = options or {}
        self.step_options = {key: value for key, value in self._options.items() if key in STEP_OPTIONS}
        self.map_options = {key: value for key, value in self._options.items() if key in MAP_OPTIONS}
        self._written = {  # the other options, as a Submission has them
            key: encode(value, key) for key, value in self._options.items()
            if key not in (*STEP_OPTIONS, *MAP_OPTIONS, *folder_option.CHECKS)
        }

    def __repr__(self):
        return "<task %s%s>" % (self.type, self.signature)

    def options(self, /, **options):
        """Returns the task with other options for its calls, such as timeout="5m" or gpu=1."""
        return self.with_options(merge(self._options, options))

    def with_options(self, options):
        remote = RemoteTask(self.cluster, self.type, self.signature, options, self.parameters)
        remote.task, remote.release = self.task, self.release
        return remote

    def submit(self, /, *args, **kwargs):
        """Starts a task on the cluster and returns a TaskFuture at once. In the block of a workflow, adds a step to it
        and returns a Step."""
        if self.map_options:
            raise TypeError("the option %s is only for map" % next(iter(self.map_options)))
        workflow = self.workflow()
        if workflow is not None:
            return workflow._add(self, args, kwargs)
        return self.start(args, kwargs)

    def workflow(self):
        """Returns the Workflow whose block contains this call, or None."""
        workflow = block.get()
        # An asyncio task that was started in the block may continue after it. Then the workflow is no longer open.
        if workflow is not None and workflow.is_open:
            return workflow
        for option in self.step_options:
            if option != "after":
                raise TypeError(
                    "the option %s is only for the steps of a workflow: call it inside `with workflow(...)`" % option
                )
        return None

    def start(self, args, kwargs):
        """Starts a task. The first call that needs tags waits until the cluster has said whether it takes them. If it
        does not, or no node answers, the future gets the error, as for any call that the cluster refuses."""
        queue = self.cluster._queue
        nodes = queue.nodes
        if cached_models.watches_calls and self.release in scripts:
            self.add_models(args, kwargs)
        try:
            request = self.with_context(self.describe(args, kwargs), nodes)
        except ClusterError as err:
            # A map would wait again for the upload of each call.
            if getattr(err, "_is_for_future", False) and not (self.settings is not None and nodes.has_tags):
                if nodes.unanswered is None or nodes.unanswered[0] is not err:
                    nodes.unanswered = err, time.monotonic()
            elif err.code != "upgrade_needed":
                raise
            return self.not_submitted(err.with_traceback(None))
        return self.send(request, self.look_again, queue, args, kwargs)

    def add_models(self, args, kwargs):
        """Moves on to a release with the models that the arguments or the variables of a call name."""
        fn = runtime.original(self.task.fn)
        cached_models.note([*args, *kwargs.values(), *map(fn.__globals__.get, fn.__code__.co_names)])
        if self.noted != len(cached_models.noted) and self._options.get("release") == self.release:
            self.noted, self.release = len(cached_models.noted), locate(self.task, self.cluster)[1]
            self._options = {**self._options, "release": self.release}
            self._written = {**self._written, "release": encode(self.release, "release")}

    def send(self, request, look_again, queue, args, kwargs):
        """Is Cluster._submit for a call that may belong to a run, or take futures."""
        run = self.run
        if run is None and (names.blocks or "run" in self._options or submitted.RUN):
            run = names.chosen(queue.nodes, self._options.get("run"))
            if run is not None and run.is_remote:  # the calls of a map have it in their options
                request = request.with_options({"run": json.dumps(run.name)})
        try:
            request, folder_key = self.with_folder(request, queue, run)
        except ClusterError as err:
            if self.run is not None:  # a map would try again for each call
                raise
            return self.not_submitted(err.with_traceback(None))
        must_wait = (request.inputs or request.awaited) and inputs.must_wait(request)
        if must_wait and Nodes.eager is not None:
            values = {id(other): other.result() for other in request.inputs if not isinstance(other, TaskFuture)}
            future = self.cluster._submit(self.rewriter(request, args, kwargs)(values))
        elif must_wait or run is not None and run.earlier is not None:
            rewrite = self.rewriter(request, args, kwargs)
            again = look_again if rewrite is None else lambda old, err: (
                old if isinstance(err, TypeError) else look_again(old, err))  # it would write the futures again
            future = self.cluster._submit(
                request, again, queue, lambda future: in_run.hold(run, future, rewrite, folder_key, self.task))
        else:
            future = self.cluster._submit(request, look_again, queue)
        if run is not None and self.run is None:
            in_run.join(run, future)
        if request.folder is not None:  # its files must come back even if the program drops the future
            future.add_done_callback(id)
            queue.watcher.open()
        return future

    def folder_choice(self, nodes):
        """Returns the folder and the data that go along with its calls."""
        if Nodes.eager is not None:
            return NO_FOLDER
        if self.task is not None and str(self.release).startswith("script+"):
            return folder_option.chosen(self._options, nodes, scripts.get(self.release))
        if self._options.get("folder") or self._options.get("data"):
            raise TypeError("%s belongs to an installed pack, so it cannot have a folder: pass a File" % self.type)
        return NO_FOLDER

    def with_folder(self, request, queue, run):
        """Adds the folder as it is now. Also returns what the key of the call needs."""
        choice = self.folder_choice(queue.nodes)
        if not choice.root:
            return request, ()
        version, key, moment = self.frozen or folder_option.snapshot(choice, queue.nodes, run, durable=True)
        if self.run is not None and self.is_fixed:
            self.frozen = version, key, moment
        if request.release == self.release and self.release in scripts:
            release = scripts[self.release].for_folder(choice.root).release
            request = request.with_options({"release": json.dumps(release)})
        awaited = [one for one in tasks_in(self._options.get("after", ())) if isinstance(one, TaskFuture)]
        return request._replace(folder=version, moment=moment, awaited=tuple(awaited)), key

    def rewriter(self, request, args, kwargs):
        """Returns an inputs.Rewrite if a call takes the future of a pool. Its other arguments stay as they are now."""
        if all(isinstance(future, TaskFuture) for future in request.inputs):
            return None
        from .map import copy_of

        task, futures = copy_of(self), {id(future): future for future in request.inputs}
        task.cluster, task.settings = self.cluster._chosen(), request.args.get(SETTINGS, "")
        values = [value.value if type(value) is Shared else value for value in (*args, *kwargs.values())]
        saved = copy.deepcopy(values, {**futures, File: self.cluster._queue.nodes.upload})

        def rewrite(results):
            values = copy.deepcopy(saved, {**futures, **results})
            written = task.describe(tuple(values[:len(args)]), dict(zip(kwargs, values[len(args):])))
            return written._replace(options=request.options, folder=request.folder)

        return rewrite

    def not_submitted(self, err):
        """Returns a future with an error."""
        future = TaskFuture(self.cluster._queue, Submission(self.type, {}, {}))
        future.fail(err)
        return future

    def with_context(self, request, nodes):
        """Adds what only a call that starts now has, unlike a step or a schedule: the tasks before it, and the trace."""
        more = {}
        for option in ("after", "on_abort") if self._options else ():
            if option in self._options and not nodes.takes_tags(max_age=0):  # nodes of earlier releases would ignore it
                raise refusal("The option %s cannot be used with this cluster." % option, nodes)
        if "after" in self._options:
            more["after"] = json.dumps(ids_of(self._options["after"]))
        traceparent = "" if "traceparent" in self._options else current_traceparent()
        if traceparent and traceparent != runtime.current().traceparent:  # a child inherits that of its parent
            # Nodes of earlier releases, which take no tags, would warn about the option. For an installed task, the
            # answer with its description has told.
            if nodes.has_tags or self.task is not None and nodes.takes_tags():
                more["traceparent"] = json.dumps(traceparent)
        return request.with_options(more) if more else request

    def look_again(self, request, err):
        """Returns what to send instead of a request that the cluster has refused."""
        return shrink(request, self.cluster._queue.nodes) if getattr(err, "status", 0) == 413 else request

    def current_settings(self):
        """Returns the JSON of the variables that the program has changed and the task uses, or ""."""
        return "" if self.task is None or Nodes.eager is not None else settings_for(self.task, self.cluster._queue)

    def current_parameters(self):
        return self.parameters

    def describe(self, args, kwargs):
        """Returns a call as a Submission."""
        return self.request(self, args, kwargs)

    def check(self, arguments):
        """Does nothing: if the code of a task is on this machine, only the node checks the arguments."""

    def request(self, description, args, kwargs):
        """Returns a call as a Submission. description has the signature and checks the arguments."""
        try:
            arguments = description.parameters.bind(args, kwargs)
        except TypeError as err:
            # For a mistyped name, bind only says that the right one is missing.
            unknown = [name for name in kwargs if name not in description.signature.parameters]
            also = ""
            if unknown and "missing" in str(err):
                also = "; there is no argument %s" % ", ".join(map(repr, unknown))
            raise TypeError("%s: %s%s" % (self.type, err, also)) from None
        members = description.parameters.write(arguments, self.cluster)
        description.check(members)
        settings = self.current_settings() if self.settings is None else self.settings
        if settings:
            members[SETTINGS] = settings
        return Submission(self.type, members, self._written, () if type(members) is dict else members.inputs)

    def encode(self, arguments, name="arguments"):
        """Returns arguments as JSON. If they contain files, it sends those to the cluster first. name is what errors
        call the arguments."""
        return encode(arguments, name, lambda file: self.cluster._queue.nodes.upload(file))

    def remote(self, /, *args, **kwargs):
        """Runs a task on the cluster and returns its result. If you interrupt it, the task is cancelled."""
        future = self.submit(*args, **kwargs)
        try:
            return future.result()
        except KeyboardInterrupt:
            if future._run is None or not future._run.keeps_tasks():
                future.cancel()
            raise

    def stream(self, /, *args, **kwargs):
        """Runs a generator function on the cluster, and yields its items as they come. If you stop reading, the
        task is cancelled."""
        from .._calls.items import TaskItems

        if self.workflow() is not None:
            raise TypeError(
                "stream does not work in a workflow: use submit. The result of the step is the list of the items"
            )
        return TaskItems(self.submit(*args, **kwargs), cancel=True)

    def map(self, /, *iterables, **named):
        """Runs a task on the cluster for every item. See TaskMap for the options."""
        workflow = self.workflow()
        if workflow is not None:
            return workflow._map(self, iterables, named)
        from .map import TaskMap

        options, positional = dict(self.map_options), len(iterables)
        if any(name in MAP_OPTIONS for name in named):
            signature = self.current_signature()
            unpack = options.get("unpack") if takes(signature, "unpack", positional) else named.get("unpack")
            if (unpack or options.get("unpack")) and positional == 1 and named.keys() & signature.parameters.keys():
                positional, iterables = count_positional(iterables[0])
            options.update(self.split(named, signature, positional))
        return TaskMap._of(self, iterables, options, named)

    def current_signature(self):
        return self.signature

    @staticmethod
    def split(named, signature, positional):
        """Removes the options of map from its named arguments, and returns them. What the function can take is no
        option. positional is the number of arguments that each item provides."""
        return {name: named.pop(name) for name in MAP_OPTIONS if name in named and not takes(signature, name, positional)}


def count_positional(items):
    """Returns how many positional arguments the first item has for unpack=True, and the iterables for map."""
    if iter(items) is items or not hasattr(items, "__len__"):
        rest = iter(items)
        first = list(itertools.islice(rest, 1))
        items = itertools.chain(first, rest)
    else:
        first = list(itertools.islice(items, 1))
    return len(first[0]) if first and hasattr(first[0], "__len__") and not isinstance(first[0], dict) else 0, (items,)


def of_task(task, cluster, known=None):
    """Returns the RemoteTask of a pytasks._api.task.Task. known is the result of the last call. If the code has not
    changed since, this returns the same."""
    eager = Nodes.eager
    type, release = locate(task, cluster) if eager is None else eager.locate(task)
    if known is not None and (known.type, known.release) == (type, release):
        return known
    if eager is not None:
        pack = eager.is_exact(task)
    else:
        pack = scripts[release].exact if release in scripts else getattr(runtime.runtime, "is_exact", False)
    signature = signature_of(task.fn)
    parameters = Parameters.of_function(type, signature, task.is_exact(pack))
    follows = task.type and task.spec().get("release") == "latest" and not release.startswith("script+")
    remote = RemoteTask(cluster, type, signature, {"release": release} if release and not follows else None, parameters)
    remote.release, remote.task = release, task
    return remote
