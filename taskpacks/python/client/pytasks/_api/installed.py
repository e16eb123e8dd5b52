"""Tasks that are installed in the cluster, as Python functions."""

import contextlib
import inspect
import time
from urllib.parse import quote

from .._base.errors import not_celery
from .._base.json_text import loads
from .._calls.arguments import Parameters
from .._calls.submission import write_object
from .._values.failures import ClusterError, InvalidCall
from .function import RemoteTask


class Name:
    """A pack, a module or a task of a cluster.

    It asks the cluster only when you use it. So a program can start while the cluster is down, and a variable
    with a task stays right when somebody installs a new release.
    """

    def __init__(self, cluster, name):
        self._task = InstalledTask(cluster, name)
        self.__module__, _, self.__name__ = name.rpartition(".")
        self.__qualname__ = self.__name__

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return Name(self._task.cluster, "%s.%s" % (self._task.type, name))

    def __dir__(self):
        pack = self._task.pack()
        return sorted(set(pack.below(self._task.type)) or set(super().__dir__()))

    def __repr__(self):
        return "<%s in the cluster>" % self._task.type

    def __call__(self, /, *args, **kwargs):
        raise TypeError(
            "%s is not on this machine: to run it on the cluster, call %s.remote" % (self._task.type, self.__name__)
        )

    def __get__(self, instance, owner=None):
        return self  # because it has this method, help() treats it like a function

    __signature__ = property(lambda self: self._task.description().signature)
    __doc__ = property(lambda self: self._task.description().doc)  # type: ignore[assignment]

    def remote(self, /, *args, **kwargs):
        """Runs the task on the cluster and returns its result."""
        return self._task.remote(*args, **kwargs)

    def submit(self, /, *args, **kwargs):
        """Starts the task on the cluster and returns a TaskFuture."""
        return self._task.submit(*args, **kwargs)

    def stream(self, /, *args, **kwargs):
        """Runs a generator function on the cluster, and yields its items as they come."""
        return self._task.stream(*args, **kwargs)

    def map(self, /, *iterables, **options):
        """Runs the task on the cluster for every item, and yields the results."""
        return self._task.map(*iterables, **options)

    def options(self, /, **options):
        """Returns the task with other options for its calls, such as timeout="5m"."""
        return self._task.options(**options)

    def delay(self, /, *args, **kwargs):
        """Raises an error that says what to use instead of Celery's delay and apply_async."""
        raise not_celery(self.__name__)

    apply_async = delay


class InstalledTask(RemoteTask):
    """A task that is installed in the cluster."""

    def __init__(self, cluster, type, options=None):
        super().__init__(cluster, type, None, options)

    def __repr__(self):
        return "<task %s>" % self.type

    def pack(self, outdated=None, max_age=None):
        return self.cluster._pack(self.type.partition(".")[0], outdated, max_age)

    def description(self, outdated=None):
        """Returns the Description of the task. To get a newer one, pass the outdated one."""
        return self.pack(outdated and outdated.pack).find(self.type)

    def current_signature(self):
        """Returns the signature in the current release. The node cannot notice if map takes an argument for a new
        parameter as its own option."""
        return self.pack(max_age=0).find(self.type).signature

    def with_options(self, options):
        return InstalledTask(self.cluster, self.type, options)

    def start(self, args, kwargs):
        """Starts a task. If the cluster refuses the arguments, the pack may have a new release with other parameters.
        Then the task is sent again as that release expects it."""
        known = self.description()
        queue = self.cluster._queue
        request = self.with_context(self.describe(args, kwargs, known), queue.nodes)

        def look_again(refused, err):
            if isinstance(err, TypeError):  # the options stay, because this runs in a thread with another trace
                again = self.request(self.description(known), args, kwargs)
                return refused._replace(args=again.args, inputs=again.inputs)
            return self.look_again(refused, err) if known.parameters.reads_tags else refused

        return self.send(request, look_again, queue, args, kwargs)

    def current_parameters(self):
        return self.description().parameters

    def describe(self, args, kwargs, known=None):
        """Returns a call as a Submission. If the arguments do not fit the known Description, looks for a newer
        one."""
        known = known or self.description()
        with contextlib.suppress(TypeError):
            return self.request(known, args, kwargs)
        return self.request(self.description(known), args, kwargs)


class Pack:
    """What the cluster says about a pack."""

    def __init__(self, answer):
        self.name, self.read_at = answer["name"], time.monotonic()
        self.is_application = bool(answer.get("application"))
        self.tasks = {task["type"]: Description(self, task) for task in answer["tasks"]}

    def has(self, type):
        return type in self.tasks

    def below(self, name):
        """Returns the names of the modules and tasks in a module."""
        inside = [type[len(name) + 1:] for type in self.tasks if type.startswith(name + ".")]
        return list(dict.fromkeys(path.partition(".")[0] for path in inside))  # without duplicates

    def find(self, type):
        """Returns the Description of a task."""
        if type in self.tasks:
            return self.tasks[type]
        if self.below(type):
            raise AttributeError("%s is not a task; it has %s" % (type, ", ".join(self.below(type))))
        module, _, name = type.rpartition(".")
        while module != self.name and not self.below(module):
            module, _, name = module.rpartition(".")
        have = ", ".join(self.below(module))
        raise AttributeError("%s has no task or module %s in the cluster; it has %s" % (module, name, have))


class Description:
    """What the cluster says about a task."""

    def __init__(self, pack, task):
        self.pack, self.doc, self.schema = pack, task.get("doc"), task["schema"]
        self.signature = signature_of(self.schema)
        self.parameters = Parameters(task["type"], self.signature, task.get("annotations"), task.get("exact", False))

    def check(self, arguments):
        check(self.schema, loads(write_object(arguments)))


def read_pack(cluster, name, patience=None):
    """Asks the cluster for a pack."""
    nodes, path = cluster._queue.nodes, "/packs/" + quote(name, safe="")
    try:
        return Pack(nodes.decode(nodes.read("GET", path, patience=patience)))
    except ClusterError as err:
        if err.status != 404 or err.code in ("", "no_such_path"):  # from a proxy, or for a wrong address
            raise
        raise AttributeError("the cluster has no pack %s" % name) from None


# ---- Schemas ----


class Type:
    """The annotation of a parameter. In signatures, it looks like the type."""

    def __init__(self, schema):
        self.schema = schema

    def __repr__(self):
        return name_of(self.schema)


NAMES = {
    "integer": "int", "number": "float", "string": "str", "boolean": "bool", "null": "None", "array": "list",
    "object": "dict",
}
CLASSES = {"string": str, "boolean": bool, "null": type(None), "array": list, "object": dict}


def signature_of(schema):
    """Returns the signature for the JSON Schema of a task's arguments."""
    empty = inspect.Parameter.empty
    # Python wants parameters with a default at the end, but other languages do not.
    rest = next((name for name, inner in schema["properties"].items() if inner.get("x-variadic")), None)
    optional = [name not in schema["required"] for name in schema["properties"]]
    mixed = sorted(optional) != optional and rest is None
    kind = inspect.Parameter.KEYWORD_ONLY if mixed else inspect.Parameter.POSITIONAL_OR_KEYWORD
    parameters = []
    for name, inner in schema["properties"].items():
        if name == rest:
            items = inner.get("items")
            annotation = Type(items) if items else empty
            parameters.append(inspect.Parameter(name, inspect.Parameter.VAR_POSITIONAL, annotation=annotation))
            kind = inspect.Parameter.KEYWORD_ONLY
            continue
        default = empty if name in schema["required"] else inner.get("default")
        annotation = Type(inner) if inner.keys() - {"default"} else empty
        parameter = inspect.Parameter("_", kind, default=default, annotation=annotation)
        parameter._name = name  # other languages allow names that the constructor refuses, such as "from"
        parameters.append(parameter)
    others = schema.get("additionalProperties", False)
    if others is not False:
        name = "kwargs"
        while name in schema["properties"]:
            name += "_"
        annotation = Type(others) if others and others is not True else empty
        parameters.append(inspect.Parameter(name, inspect.Parameter.VAR_KEYWORD, annotation=annotation))
    return inspect.Signature(parameters)


def name_of(schema):
    """Returns a type in Python's notation."""
    if "enum" in schema:
        return "Literal[%s]" % ", ".join(map(repr, schema["enum"]))
    if "anyOf" in schema:
        return " | ".join(map(name_of, schema["anyOf"]))
    if "items" in schema:
        return "list[%s]" % name_of(schema["items"])
    if isinstance(schema.get("additionalProperties"), dict):
        return "dict[str, %s]" % name_of(schema["additionalProperties"])
    if schema.get("format") == "date-time":
        return "datetime"
    return NAMES.get(schema.get("type"), "Any")


def check(schema, arguments):
    """Raises an InvalidCall if the node would refuse the arguments. The messages are like the node's."""
    for name, value in arguments.items():
        inner = schema["properties"].get(name, schema.get("additionalProperties"))
        if not isinstance(inner, dict):
            continue
        path = mismatch(inner, value)
        if path is not None:
            where = " (%s)" % (name + path) if path else ""
            message = "the passed param %s doesnt match the required type: %s%s." % (name, name_of(inner), where)
            raise InvalidCall(message, "invalid_task")


def mismatch(schema, value):
    """Returns None if a JSON value fits a schema, otherwise the path of the part that does not, such as
    "[2]". It is "" for the value itself. The node is stricter about numbers and times."""
    if isinstance(value, dict) and ("$from" in value or "$item" in value):
        return None  # the result of another step of a workflow
    if isinstance(value, dict) and "$pytasks" in value:
        if value["$pytasks"] in ("converted", "note", "tuple") and "as" not in value and "value" in value:
            return mismatch(schema, value["value"])
        return None  # the node knows the rules for the others
    if "enum" in schema:
        return None if value in schema["enum"] else ""
    if "anyOf" in schema:
        return None if any(mismatch(inner, value) is None for inner in schema["anyOf"]) else ""
    kind = schema.get("type")
    if kind is None:
        return None
    if kind in ("integer", "number"):
        fits = type(value) is int or type(value) is float and kind == "number"
    else:
        fits = isinstance(value, CLASSES[kind])
    if not fits:
        return ""
    if kind == "array" and "items" in schema:
        return first_mismatch((index, schema["items"], item) for index, item in enumerate(value))
    if kind != "object":
        return None
    fields, others = schema.get("properties", {}), schema.get("additionalProperties", {})
    if others is False and (value.keys() - fields or set(schema["required"]) - value.keys()):
        return ""
    return first_mismatch((key, fields.get(key, others), item) for key, item in value.items())


def first_mismatch(items):
    for key, schema, value in items:
        path = mismatch(schema, value)
        if path is not None:
            return "[%r]%s" % (key, path)
    return None
