"""A storage for Optuna on the cluster.

    study = optuna.create_study(study_name="search", storage=pytasks.optuna.Storage("search"), load_if_exists=True)

It is Optuna's JournalStorage, with the journal in a ledger. The entry that starts a trial also names its owner: the
attempt of a task, or else a program, which renews a lease. Whoever reads the trials fails those whose owner is lost."""

from __future__ import annotations

import _thread
import atexit
import collections
import contextlib
import copyreg
import functools
import json
import operator
import os
import sys
import threading
import time
from typing import Any, Deque, Dict, Iterator, List, Optional, Sequence
from urllib.parse import quote

import optuna  # type: ignore[import]
from optuna.trial import TrialState  # type: ignore[import]

from ._api.cluster import cluster
from ._base import runtime
from ._base.notices import tell
from ._transport.nodes import PLAIN
from ._values.failures import ClusterError

__all__ = ["Storage"]
LEASE = 60  # of a program, in seconds; it renews that four times as often
CREATE_TRIAL, SET_TRIAL_STATE = 4, 6  # operations in Optuna's journal
MAX_ATTEMPTS = 10_000  # in one request


class _Ledger:
    """Only one thread at a time may use it."""

    def __init__(self, name: str, identity: str) -> None:
        """identity is that of the ledger that the original of a copy has read, or ""."""
        self.path, self.cursor = "/ledgers/" + quote(name, safe=""), identity and identity + "-0"
        self.unread: Deque[str] = collections.deque()

    def request(self, method: str, path: str = "", **body: Any) -> Any:
        if runtime.runtime.importing:
            raise RuntimeError(
                "the cluster imports this file, so it must not open a study outside of functions:"
                ' put that below `if __name__ == "__main__":`'
            )
        try:
            data = json.dumps({**body, "cursor": self.cursor}).encode() if body else None
            return json.loads(cluster._queue.nodes.read(method, self.path + path, data, PLAIN))
        except ClusterError as err:
            if err.code != "no_such_path":
                raise
        raise ClusterError("A storage for Optuna needs cluster level 5: upgrade all nodes.", "upgrade_needed", 409)

    def read(self, attempts: Sequence[str] = ()) -> Any:
        """Adds all new entries to unread, and returns the last answer."""
        while True:
            page = self.request("POST", "/read", attempts=attempts)
            self.cursor, self.unread = page["cursor"], self.unread + collections.deque(page["entries"])
            if not page["more"]:
                return page

    def append(self, **entry: Any) -> None:
        text = json.dumps({**entry, "key": os.urandom(8).hex()}, separators=(",", ":"))
        while text not in self.unread:
            try:
                self.request("POST", entry=text)
                return
            except ClusterError as err:
                if err.code != "conflict":
                    raise
            self.read()


class Storage(optuna.storages.JournalStorage):  # type: ignore[misc]
    """Keeps studies on the cluster until you delete them. Each user has their own storage with a name, which all their
    programs and tasks can open. It needs Optuna 4 or later."""

    def __init__(self, name: str, *, _identity: str = "") -> None:
        if not isinstance(name, str) or name in ("", ".", "..") or "/" in name:
            raise ValueError("%.80r cannot be the name of a storage: use a text without /" % (name,))
        self.name, self._random, self._thread_lock = name, os.urandom(8).hex(), threading.Lock()
        self._renewing: Optional[threading.Thread] = None
        self._rewind(_identity)

    def _rewind(self, identity: str) -> None:
        empty = object.__new__(optuna.storages.JournalStorage)
        empty.__setstate__({"_backend": self})
        self.__dict__.update({**vars(empty), "_thread_lock": self._thread_lock})
        self._ledger = _Ledger(self.name, identity)
        self._owners: Dict[int, str] = {}  # of the running trials, by their ids
        self._leases: Dict[str, float] = {}  # when that of each program ends, by the cluster's clock

    def __reduce__(self) -> Any:
        return _copy, (self.name, self._ledger.cursor.partition("-")[0])

    def delete(self) -> None:
        """Deletes the storage with all its studies. optuna.delete_study frees no space."""
        self._ledger.request("DELETE")

    # What JournalStorage calls, with its lock held.

    def _sync_with_backend(self) -> None:
        try:
            super()._sync_with_backend()
        except BaseException as err:
            if not isinstance(err, Exception):  # Ctrl-C or a task's timeout may have come in the middle of an entry
                self._rewind(self._ledger.cursor.partition("-")[0])
            raise

    def append_logs(self, logs: List[Dict[str, Any]]) -> None:
        for log in logs:
            starts = log["op_code"] in (CREATE_TRIAL, SET_TRIAL_STATE) and log.get("state", 0) == TrialState.RUNNING
            self._ledger.append(log=log, **(self._claim() if starts else {}))

    def read_logs(self, log_number_from: int) -> Iterator[Dict[str, Any]]:
        """If Optuna raises an error for an entry, it asks for the rest later."""
        self._ledger.read()
        trials = self._replay_result._trials
        while self._ledger.unread:
            entry = json.loads(self._ledger.unread.popleft())
            owner, log = entry.get("owner"), entry.get("log")
            if "until" in entry:
                self._leases[owner] = entry["until"]
            if log is None:
                if "until" not in entry:  # the owner has ended in order, and has left its trials to others
                    self._owners = {trial: other for trial, other in self._owners.items() if other != owner}
                continue
            trial = log.get("trial_id", len(trials))
            yield log
            if trial not in trials or trials[trial].state != TrialState.RUNNING:
                self._owners.pop(trial, None)
            elif owner:
                self._owners.setdefault(trial, owner)  # of two that take a waiting trial, the first gets it

    # Owners.

    def _program(self) -> str:
        return "%s %d %s" % (_machine(), os.getpid(), self._random)

    def _claim(self) -> Dict[str, Any]:
        page = self._ledger.read()
        if "attempt" in page:
            return {"owner": page["attempt"]}
        if self._renewing is None or not self._renewing.is_alive():  # a fork has no threads
            self._renewing = threading.Thread(target=self._renew, name="pytasks-optuna", daemon=True)
            self._renewing.start()
            atexit.unregister(self._release)
            atexit.register(self._release)
        return {"owner": self._program(), "until": page["time"] + LEASE}

    def _renew(self) -> None:
        while True:
            time.sleep(LEASE / 4)
            with self._thread_lock, contextlib.suppress(ClusterError):
                if self._program() not in self._owners.values():
                    self._renewing = None
                    return
                self._ledger.append(owner=self._program(), until=self._ledger.read()["time"] + LEASE)

    def _release(self) -> None:
        """Keeps the trials of study.ask for a later program, unless an exception has ended this one."""
        has_failed = hasattr(sys, "last_value") and not hasattr(sys, "ps1")
        if self._program() in self._owners.values():
            with self._thread_lock, contextlib.suppress(ClusterError):
                self._ledger.append(owner=self._program(), **({"until": 0} if has_failed else {}))

    def get_all_trials(self, study_id: int, deepcopy: bool = True, states: Any = None) -> Any:
        if states is None or TrialState.RUNNING in states or TrialState.FAIL in states:
            try:
                for trial in self._lost_trials():
                    with contextlib.suppress(RuntimeError):  # it has finished meanwhile
                        self.set_trial_state_values(trial, TrialState.FAIL)
            except ClusterError as err:
                if err.code not in ("forbidden", "too_large"):  # a key that only reads, or a full ledger
                    raise
        return super().get_all_trials(study_id, deepcopy, states)

    def _lost_trials(self) -> List[int]:
        with self._thread_lock:
            self._sync_with_backend()
            owners = set(self._owners.values()) - {self._program()}
            if not owners:
                return []
            page = self._ledger.read(sorted(owners - self._leases.keys())[:MAX_ATTEMPTS])
            lost = {owner for owner in owners & self._leases.keys() if _is_dead(owner)}
            for owner, state in page["attempts"].items():
                if state == "succeeded":
                    self._ledger.append(owner=owner)  # the cluster will forget that
                elif state == "lost":
                    lost.add(owner)
            self._sync_with_backend()  # a program may have renewed its lease, or have ended in order
            lost.update(owner for owner in owners if self._leases.get(owner, page["time"]) < page["time"])
            return [trial for trial, owner in self._owners.items() if owner in lost]


def _machine() -> str:
    """Returns what processes have in common that know each other by the same ids, or "-"."""
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            return "%s/%d" % (file.read().strip(), os.stat("/proc/self/ns/pid").st_ino)
    except OSError:
        return "-"


def _is_dead(program: str) -> bool:
    """Spares a program that starts again on the same machine the wait for the lease of the first."""
    machine, process, _ = program.split()
    try:
        if machine == _machine() != "-":
            os.kill(int(process), 0)
    except OSError as err:
        return isinstance(err, ProcessLookupError)
    return False


def _copy(name: str, identity: str) -> Storage:
    """Stored pickles have the name of this function."""
    return _shared(name, identity, os.getpid()) if identity else Storage(name)


@functools.lru_cache(maxsize=4)
def _shared(name: str, identity: str, process: int) -> Storage:
    """The calls of a worker share a storage, so that each reads only the new entries."""
    return Storage(name, _identity=identity)


class _Reseed:
    """Gives a sampler a new seed when it is unpickled, as n_jobs does. Otherwise, all copies of a study would suggest
    the same parameters."""

    def __init__(self, sampler: Any) -> None:
        self.sampler = sampler

    def __reduce__(self) -> Any:
        return operator.methodcaller("reseed_rng"), (self.sampler,)


def _reduce_study(study: Any) -> Any:
    reduced = study.__reduce_ex__(2)
    if isinstance(study._storage, Storage):
        # NumPy keeps a SeedSequence only if nobody has given the generator a seed.
        generator = getattr(getattr(study.sampler, "_rng", None), "_rng", None)
        if getattr(getattr(generator, "_bit_generator", None), "_seed_seq", 0) is None and not runtime.current().id:
            tell("each task gets a new seed for the sampler, or all would suggest the same parameters. To repeat a"
                 " search, load the study in the task, with a sampler that has a seed of its own")
        reduced[2]["_reseed"] = _Reseed(study.sampler)  # the state is a copy
    return reduced


class _NewLock:
    def __reduce__(self) -> Any:
        return _thread.allocate_lock, ()


def _sampler_state(sampler: Any) -> Dict[str, Any]:
    """The genetic samplers of Optuna 5 have a lock, which pickle refuses. Each copy gets its own."""
    return {name: _NewLock() if isinstance(one, _thread.LockType) else one for name, one in vars(sampler).items()}


copyreg.pickle(optuna.Study, _reduce_study)
if hasattr(optuna.samplers, "BaseGASampler") and "__getstate__" not in vars(optuna.samplers.BaseGASampler):
    optuna.samplers.BaseGASampler.__getstate__ = _sampler_state
