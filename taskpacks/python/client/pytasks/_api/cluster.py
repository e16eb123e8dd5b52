"""The cluster, and the tasks that are installed there."""

import collections
import contextlib
import datetime
import os
import threading
import time
from typing import TYPE_CHECKING, Any, Dict, Iterator, Optional, Sequence, Union

from .._base import runtime
from .._base.forms import parse_duration
from .._base.text import clean_variable
from .._calls.future import TaskFuture
from .._calls.submitter import Queue
from .._environment import setting
from .._folder import option as folder_option
from .._transport.credentials import CONTEXT, DEFAULT_ADDRESS, read_addresses, read_token
from .._transport.nodes import Login, Nodes, from_environment
from .._values.failures import ClusterError

LOGIN = ("PYTASKS_PASSWORD", "PYTASKS_PASSWORD_FILE", "PYTASKS_USER")
ENCODED = [os.fsencode(name) if os.name == "posix" else name for name in ("PYTASKS_ADDR", "PYTASKS_TOKEN", CONTEXT, *LOGIN)]
KEEP_PACK = 60  # how long to use the description of a pack, in seconds

Connected = collections.namedtuple("Connected", "raw settings queue token")  # raw has the values of ENCODED
Time = Union[float, str, datetime.timedelta]
Folder = Union[str, "os.PathLike[str]", bool, None]
Data = Union[Folder, Sequence[Union[str, "os.PathLike[str]"]]]

if TYPE_CHECKING:
    from .._tasks import Tasks  # the installed packs
    from .schedules import Schedules
    from .workflow import Workflow
else:
    Tasks = object


class Cluster(Tasks):
    """A cluster. Its packs are attributes: cluster.shapes.main.area is the task "area" in main.py of the
    pack "shapes", which other people may have installed. cluster["shapes.main.area"] is the same.

    Without an address, it uses the environment variables PYTASKS_ADDR and PYTASKS_TOKEN, or the cluster of
    `pytasks up` or `pytasks login`, or a node on this machine. With a password, it gets new tokens by itself.
    """

    _locals: list = []  # only of pytasks.cluster: what pytasks.local has started, oldest first; never changed in place

    def __init__(
        self, address: str = "", token: str = "", user: str = "", password: str = "", wait: Optional[Time] = None,
        environment: Optional[str] = None, folder: Folder = None, data: Data = None,
    ):
        self._use(address, token, user, password, wait, environment, folder, data)

    def _use(self, address, token, user, password, wait, environment=None, folder=None, data=None):
        self._environment, self._folder = setting.check(environment), folder_option.check(folder)
        self._data = folder_option.check_data(data)
        if user and not password:
            raise ValueError("user=%r needs a password, too" % user)
        if wait is not None and wait != float("inf"):
            try:
                wait = parse_duration(wait)
            except ValueError as err:
                raise ValueError("wait: %s" % err) from None
            if wait < 0:
                raise ValueError("wait=%r: use 0 seconds or more" % (wait,))
        token = read_token(token or "", "the token")
        self._address, self._token, self._login, self._wait = address, token, (user, password), wait
        self._connected = None  # a Connected; None before the first use
        self._packs: dict = {}  # descriptions of packs, by name

    def _local(self):
        """Returns the newest LocalCluster of this thread, or else of the program, or None."""
        started = self._locals
        if not started:
            return None
        return ([local for local in started if local._thread is threading.current_thread()] or started)[-1]

    def _chosen(self):
        """Returns the Cluster that gets the calls of this one right now. Maps and workflows stay with it."""
        if Nodes.eager is not None:
            return Nodes.eager.cluster
        local = self._local() if self._locals else None
        return self if local is None else local._stands_for

    @property
    def _queue(self):
        """The Queue for the current settings. They can change: a process that runs tasks gets a new token for
        each task."""
        chosen = self._chosen() if self._locals or Nodes.eager is not None else self
        if chosen is not self:
            return chosen._queue
        # Each call comes here several times, and os.environ.get is slow. Calls that share a process have no plain dict.
        known, variables = self._connected, getattr(os.environ, "_data", None)
        raw = type(variables) is dict and tuple(map(variables.get, ENCODED))
        if known is None or not raw or known.raw != raw:
            known = self._connected = self._connect(raw)
        nodes = known.queue.nodes
        token = None if nodes.login is not None else known.token or (nodes.dialer.key if nodes.dialer else "")
        return known.queue.for_call(token)

    def _connect(self, raw):
        address = self._address or clean_variable(os.environ.get("PYTASKS_ADDR", ""))
        settings = (address, *map(os.environ.get, LOGIN), os.environ.get(CONTEXT))
        if self._connected is None or self._connected.settings != settings:
            nodes = find_nodes(address, self._wait)
            nodes.environment, nodes.folder, nodes.data = self._environment, self._folder, self._data
            if not self._token and (self._login[1] or settings[1] or settings[2]):
                nodes.login = Login(*self._login) if self._login[1] else from_environment()
            self._connected = Connected(None, settings, Queue(nodes), "")
        if self._connected.queue.nodes.login is not None:
            return self._connected._replace(raw=raw)
        token = self._token or read_token(os.environ.get("PYTASKS_TOKEN", ""), "PYTASKS_TOKEN")
        return self._connected._replace(raw=raw, token=token)

    def _submit(self, request, look_again=None, queue=None, hold=None):
        """Queues a Submission. Returns a TaskFuture. If the cluster refuses the
        arguments, look_again returns the request for the current release. queue is _queue, if the caller has it.
        hold gets the future instead of the Submitter."""
        if runtime.runtime.importing:
            raise RuntimeError(
                "the cluster imports this file, so it must not call tasks outside of functions:"
                ' put such calls below `if __name__ == "__main__":`'
            )
        if Nodes.eager is not None:
            return Nodes.eager.submit(request, look_again)
        future = TaskFuture(queue or self._queue, request, None, look_again)
        (hold or future.queue.submitter.add)(future)
        return future

    def task(self, id: str) -> TaskFuture:
        """Finds a task by its id, no matter which program has submitted it. If the cluster has generated the id, its
        beginning is enough if no other task has it."""
        future = TaskFuture(self._queue, id=id)
        try:
            task = future.info()
        except ClusterError as err:
            from .listing import complete

            whole = complete(future.queue.nodes, id) if err.status == 404 else None
            if whole is None:
                raise
            future = TaskFuture(future.queue, id=whole)
            task = future.info()
        if future._task is not None:
            future.finish(task)
        else:
            future.queue.watcher.add([future])
        return future

    def workflow(self, id: str) -> "Workflow":
        """Finds a workflow by its id, no matter which program has sent it. With a name, such as "nightly", it finds the
        newest workflow with that name."""
        from .workflow import find

        return find(self, id)

    @property
    def schedules(self) -> "Schedules":
        """The schedules, which run tasks at certain times."""
        from .schedules import Schedules

        return Schedules(self)

    def tasks(
        self, *, tag: str = "", type: str = "", status: str = "", parent: str = "", failed: bool = True
    ) -> Iterator[TaskFuture]:
        """Finds tasks, newest first, no matter which program has submitted them. Without arguments, it finds
        all tasks. failed=False leaves out those that have failed or were cancelled. parent is the id of the task
        that has submitted them.

            for run in cluster.tasks(tag="night", failed=False):
                print(run.args["seed"], run.result())
        """
        from .listing import find

        return find(self._queue, {"tag": tag, "type": type, "status": status, "parent": parent}, failed)

    def events(
        self, *, status: Union[str, Sequence[str]] = "", type: str = "", tag: str = "", owner: str = "",
        workflow: str = "", kind: str = "", since: Union[Time, datetime.datetime] = "", after: str = ""
    ) -> Iterator[Dict[str, Any]]:
        """Yields the changes of tasks and workflows as they happen, until you leave the loop. Each is a dict, as in
        GET /events.

            for event in cluster.events(status="FAILURE"):
                print(event["type"], event["error"]["message"])

        since="1h" begins with those of the last hour. To continue later, pass the "id" of the last event as after.
        """
        from .listing import follow

        filters = {"status": status, "type": type, "tag": tag, "owner": owner, "workflow": workflow, "kind": kind}
        return follow(self._queue.nodes, filters, since, after)

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return self[name]

    def __getitem__(self, type):
        from .installed import Name

        return Name(self, type)

    def _pack(self, name, outdated=None, max_age=None):
        """Returns the Pack with this name. If the caller has found out that a Pack is outdated, it passes that
        one, and gets a newer one. max_age replaces KEEP_PACK."""
        chosen = self._chosen()
        if chosen is not self:
            return chosen._pack(name, outdated, max_age)
        pack = self._packs.get(name)
        if pack is None or pack is outdated:
            pack = self._packs[name] = self._read_pack(name)
        elif time.monotonic() - pack.read_at > (KEEP_PACK if max_age is None else max_age):
            pack.read_at = time.monotonic()  # if no node can answer, the next calls do not wait for that again
            with contextlib.suppress(ClusterError):  # the old description is probably right
                pack = self._packs[name] = self._read_pack(name, patience=0)
        return pack

    def _read_pack(self, name, patience=None):
        from .installed import read_pack

        return read_pack(self, name, patience)

    def __dir__(self):
        packs = self._queue.nodes.request("GET", "/packs")["packs"]
        return sorted(set(super().__dir__()) | {pack["name"] for pack in packs})


def find_nodes(address: str, wait: Optional[float]) -> Nodes:
    """Returns the Nodes at some addresses, or else those of the current cluster. A worker never uses the clusters that
    the user of its node has remembered."""
    if address or hasattr(runtime.runtime, "pack") and not hasattr(runtime.runtime, "is_debugging"):
        return Nodes(read_addresses(address or DEFAULT_ADDRESS), wait)
    from .._transport.remembered import choose

    addresses, dialer = choose()
    return Nodes(addresses, wait, dialer)


cluster = Cluster()


def connect(
    address: str = "", token: str = "", user: str = "", password: str = "", wait: Optional[Time] = None,
    environment: Optional[str] = None, folder: Folder = None, data: Data = None,
) -> Cluster:
    """Chooses the cluster that runs your tasks, and returns it. It is also pytasks.cluster.

    address is that of a node, or several with commas between them. With a user and a password, the
    client gets new tokens by itself. wait is how long a call keeps trying if no node accepts it,
    before it raises a ClusterError. The default is 20 seconds, but if the queue is full, calls wait for
    room without a limit. With environment="local", your tasks get the packages of this machine, and with
    "nodes", those that the nodes have. With folder=".", they get the files in the working directory, and what they
    write there comes back. With data="../images", they also get that folder, but may only read it.

    Inside `with pytasks.local():`, the choice lasts until the end of the block.
    """
    local = cluster._local()
    if local is None:
        cluster._use(address, token, user, password, wait, environment, folder, data)
    else:
        local._stands_for = Cluster(address, token, user, password, wait, environment, folder, data)
    cluster._queue  # checks the address
    return cluster


Cluster.__module__ = connect.__module__ = "pytasks"
