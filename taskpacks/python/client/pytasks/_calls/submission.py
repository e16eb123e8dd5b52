"""A call on its way to the cluster, and the request that queues calls."""

from __future__ import annotations

import os
import re
from json.encoder import encode_basestring_ascii as quote  # type: ignore[attr-defined]
from typing import Any, Dict, Mapping, NamedTuple, Tuple

from .._base.json_text import loads
from .._base.notices import tell
from .._transport.tracing import current_traceparent
from .._values.failures import ClusterError
from .._values.plain import dump

SETTINGS = "$settings"  # the argument that settings.py describes
ID_SIZE = 40  # about that of an id in a list, in bytes

Members = Dict[str, str]  # of a JSON object: the JSON of each value, by its name


def write_object(members: Members) -> str:
    return "{%s}" % ",".join([f"{quote(name)}:{text}" for name, text in members.items()])


class Submission(NamedTuple):
    """A call, as in POST /task. Its values are JSON already, because the program may change them right after submit.
    Calls share their options, so never change the dicts."""

    type: str
    args: Members
    options: Members
    inputs: Tuple[Any, ...] = ()  # the TaskFutures whose results it takes
    folder: Any = None  # a pytasks._folder.link.Version, which with_folder turns into the option
    awaited: Tuple[Any, ...] = ()  # more TaskFutures whose files it needs
    moment: Any = None  # a pytasks._folder.reuse.Moment, if it may get an earlier result that depends on files

    @classmethod
    def of(cls, task: Mapping[str, Any]) -> Submission:
        options = {name: dump(value) for name, value in task.items() if name not in ("type", "args", "inputs")}
        args = {name: dump(value) for name, value in task["args"].items()}
        return cls(task["type"], args, options, tuple(task.get("inputs", ())))

    def with_options(self, more: Members) -> Submission:
        return self._replace(options={**self.options, **more})

    def with_ids(self, positions: Mapping[int, int]) -> Submission:
        """Returns the call with the option inputs. positions has the places of futures in its batch, by their id()."""
        inputs = [positions[id(future)] if future._id is None else future._id for future in self.inputs]
        return self.with_options({"inputs": dump(inputs)}) if inputs else self

    def with_folder(self, nodes: Any) -> Submission:
        """Returns the call with the option folder, when the cluster has that."""
        return self.with_options({"folder": quote(self.folder.resolve(nodes))})

    @property
    def release(self) -> Any:
        return loads(self.options.get("release", "null"))

    @property
    def size(self) -> int:
        """About the length of its JSON."""
        texts = (self.type, *self.args, *self.args.values(), *self.options, *self.options.values())
        return sum(map(len, texts)) + 2 * len(texts) + ID_SIZE * len(self.inputs) + len('{"type":,"args":{}}')

    def wait_for_values(self, nodes: Any) -> None:
        """Waits until the cluster has the values in the arguments, or raises the error of an upload."""
        error = nodes.wait_for_values(self.args.values())
        if error is not None:
            raise error

    def with_names(self, nodes: Any) -> Submission:
        """Returns the call with the names that its values have got on arrival."""
        args = {name: nodes.with_names(text) for name, text in self.args.items()}
        return self if args == self.args else self._replace(args=args)

    def as_json(self) -> str:
        """Leaves out the inputs: see with_ids."""
        options = "".join([f",{quote(name)}:{text}" for name, text in self.options.items()]) if self.options else ""
        return f'{{"type":{quote(self.type)},"args":{write_object(self.args)}{options}}}'


def new_key() -> str:
    """Returns an Idempotency-Key. With it, a repeated request queues nothing twice."""
    return "py-" + os.urandom(16).hex()


def post(nodes: Any, calls: list[Submission], workflow: str | None = None) -> Any:
    """Queues calls as a batch, or as the steps of the workflow with a name, and returns the answer. If the caller may
    not send settings, the calls run without them, as they did in the first releases."""
    stripped: list[Submission] = []
    for call in calls if workflow is not None else ():  # the Submitter has done that for a batch
        call.wait_for_values(nodes)
    while True:
        path, headers = "/tasks/batch", {"Idempotency-Key": new_key()}
        body = {"tasks": "[%s]" % ",".join([call.as_json() for call in calls])}
        if workflow is not None:
            path, body = "/workflows", {"name": quote(workflow), "steps": body["tasks"]}
            if current_traceparent():
                headers["traceparent"] = current_traceparent()
        try:
            divisible = workflow is None and len(calls) > 1
            answer = nodes.request("POST", path, write_object(body).encode(), headers, divisible=divisible)
            break
        except ClusterError as err:
            # A task may send settings to its own release. For a token that is not valid, the cluster names no type.
            named = re.search(r"This call of (\S+) sets variables", str(err)) if err.status in (401, 403) else None
            refused = {
                n: call for n, call in enumerate(calls)
                if SETTINGS in call.args and (call.type == named[1] if named else err.status == 401)
            }
            if not refused:
                raise
        stripped += refused.values()
        calls = [without_settings(call) if n in refused else call for n, call in enumerate(calls)]
    for call in stripped:
        explain_loss(call.type, loads(call.args[SETTINGS]), "ask an administrator for the scope packs:write")
    return answer


def without_settings(call: Submission) -> Submission:
    return call._replace(args={name: text for name, text in call.args.items() if name != SETTINGS})


def explain_loss(type: str, settings: dict[str, Any], advice: str) -> None:
    """Names the variables that a call does not get."""
    names = [key.partition(":")[2] for key in settings.get("values", ())]
    if "again" in settings:
        names += settings["again"]["environment"]
    if "argv" in settings or settings.get("again", {}).get("argv"):
        names.append("sys.argv")
    for name in names or ["a setting of this program"]:
        tell("%s uses %s, which may differ on the cluster: pass it as an argument, or %s" % (
            type.rpartition(".")[2], name, advice,
        ))
