"""Runs the jobs of Hydra's multirun, for hydra_plugins/pytasks_launcher.py. The program composes the configuration of
each job, a worker runs it, and the option folder brings back what it writes."""

from __future__ import annotations

import copy
import functools
import itertools
import logging
import os
import re
import shutil
import sys
from concurrent.futures import as_completed
from pathlib import Path
from typing import Any, Callable, Dict, List, Sequence

from hydra.core import utils  # type: ignore[import]
from hydra.core.hydra_config import HydraConfig  # type: ignore[import]
from hydra.core.singleton import Singleton  # type: ignore[import]
from omegaconf import OmegaConf, open_dict, read_write  # type: ignore[import]
from omegaconf.basecontainer import BaseContainer  # type: ignore[import]

from ._base import runtime
from ._base.notices import tell
from ._base.secret_names import looks_secret
from ._executor.session import Session
from ._folder import option as folder_option
from ._folder.index import signature_of
from ._program.origins import MACHINE_VARIABLE
from ._program.pickling import find_cloudpickle

log = logging.getLogger("hydra_plugins.pytasks_launcher")
BUILT_IN = re.compile(r"oc\.|(now|hydra|python_version)$")  # the resolvers that each worker has


def launch(
    context: Any, function: Any, config: Any, options: Dict[str, Any], jobs: Sequence[Sequence[str]], first: int
) -> List[Any]:
    """Returns a JobReturn for each list of overrides. first is the number of the first job."""
    utils.setup_globals()
    utils.configure_log(config.hydra.hydra_logging, config.hydra.verbose)
    if options["folder"] is False:
        raise ValueError("hydra.launcher.folder=false: the output of jobs comes back through the folder, so name one")
    root = folder_option.check(options["folder"] or folder_option.of_project(os.getcwd()) or ".")
    options = {**options, "folder": root}
    session = Session(options.pop("max_workers"), options=options, breaks=False)  # a crash fails only its own job
    resolvers = BaseContainer._resolvers if find_cloudpickle() else {}  # OmegaConf wraps each in a closure
    state = Singleton.get_state()["instances"], {key: resolvers[key] for key in resolvers if not BUILT_IN.match(key)}
    log.info("Launching %d jobs on the cluster", len(jobs))
    started: Dict[Any, Job] = {}
    try:
        for number, overrides in enumerate(jobs, first):
            shown = utils.filter_overrides(overrides)
            log.info("\t#%d : %s", number, " ".join(shown))
            job = Job(context.config_loader.load_sweep_config(config, list(overrides)), number, str(root))
            variables = variables_of(job.config, options["secrets"] or ())
            run = functools.partial(run_job, context, by_name(function), job.config, state, variables)
            started[session.submit(run, shown, {}, name=config.hydra.job.name)] = job
        session.close()
        returns = {future: started[future].finish(future) for future in as_completed(started)}
    except BaseException:
        unfinished = [job for future, job in started.items() if not future.done()]  # the others' files are results
        session.abort()
        for job in unfinished:
            shutil.rmtree(job.stage, ignore_errors=True)
        raise
    session.join()
    return [returns[future] for future in started]


def by_name(function: Any) -> Sequence[Any]:
    """Returns a function that can travel by its name, and how many decorators it has around the given one.
    @hydra.main has taken the name of that."""
    named = inner = getattr(sys.modules.get(function.__module__), getattr(function, "__name__", ""), None)
    depth = 0
    while inner is not function and hasattr(inner, "__wrapped__"):
        inner, depth = getattr(inner, "__wrapped__"), depth + 1
    return (named, depth) if inner is function else (function, 0)


def variables_of(config: Any, given: Sequence[str]) -> Dict[str, str]:
    """Returns the environment variables that a configuration names, by the rule for those that a function names.
    The cluster has the values of the given ones."""
    found = set(re.findall(r"\$\{\s*oc\.env\s*:[\s'\"\\]*(\w+)", str(config))) & os.environ.keys()
    names = {name for name in found - {*given, *config.hydra.job.env_set} if not MACHINE_VARIABLE.fullmatch(name)}
    secrets = {name for name in names if looks_secret(name, os.environ[name])}
    for name in sorted(secrets):
        tell("the environment variable %s is not sent, because it looks like a secret: set it with"
             " `pytasks var set`, and add 'hydra.launcher.secrets=[%s]'" % (name, name))
    return {name: os.environ[name] for name in names - secrets}


def run_job(context: Any, function: Any, config: Any, state: Any, variables: Dict[str, str], *shown: str) -> Any:
    """Runs on a worker, so stored pickles have its name. shown has the overrides, for the dashboard."""
    function, depth = function
    for _ in range(depth):
        function = function.__wrapped__
    utils.setup_globals()
    Singleton._instances.update(state[0])  # set_state would drop the resolvers that the import has registered
    BaseContainer._resolvers.update(state[1])
    try:
        with utils.env_override(variables):
            done = utils.run_job(function, config, "hydra.sweep.dir", "hydra.sweep.subdir", hydra_context=context)
    finally:
        utils.configure_log(config.hydra.hydra_logging, config.hydra.verbose)  # closes the job's log
    outward = getattr(runtime.runtime, "pack").folder_copy.outward  # if this node has the folder in another place
    if outward is not None and config.hydra.output_subdir is not None:
        for name in "config.yaml", "hydra.yaml":
            rewrite(Path(config.hydra.runtime.output_dir, config.hydra.output_subdir, name), outward.of_bytes)
    if done.status is utils.JobStatus.FAILED:
        raise done._return_value  # the task fails, too, and has the traceback
    return done.return_value, done.cfg, done.working_dir


def rewrite(path: Path, change: Callable[[bytes], bytes]) -> None:
    if path.is_file():
        path.write_bytes(change(path.read_bytes()))


class Job:
    """A job, as the program sees it. If the sweep's directory is outside of the folder that goes along, the job writes
    to a stage inside of it."""

    def __init__(self, config: Any, number: int, root: str) -> None:
        self.config, self.number, hydra = config, number, config.hydra
        with open_dict(config):
            hydra.job.id = hydra.job.num = number
        before = HydraConfig.instance().cfg
        try:
            HydraConfig.instance().set_config(config)  # the directories may use ${hydra:...}
            self.sweep, self.subdir = Path(str(hydra.sweep.dir)).resolve(), str(hydra.sweep.subdir)
            self.done = utils.JobReturn(list(hydra.overrides.task), task_name=hydra.job.name)
            self.done.hydra_cfg = copy.deepcopy(HydraConfig.instance().cfg)
        finally:
            HydraConfig.instance().cfg = before
        with read_write(self.done.hydra_cfg.hydra) as own:
            own.runtime.output_dir = self.done.working_dir = str(self.sweep / self.subdir)
        self.stage = Path(root, ".hydra-job-" + os.urandom(8).hex())
        self.seen: Dict[Path, Any] = {}  # the signatures of the files that the job gets, and of their copies
        if Path(root) not in (self.sweep, *self.sweep.parents):
            with read_write(hydra):
                hydra.sweep.dir = str(self.stage)
            if (self.sweep / self.subdir).is_dir():  # the job may continue from what an earlier one has left
                self.seen = {path: signature_of(path.lstat()) for path in (self.sweep / self.subdir).rglob("*")}
                shutil.copytree(self.sweep / self.subdir, self.stage / self.subdir, symlinks=True)
                self.seen.update((path, signature_of(path.lstat())) for path in self.stage.rglob("*"))

    def finish(self, future: Any) -> Any:
        """Returns the JobReturn, when the job's files are in their place."""
        done = self.done
        try:
            value, done.cfg, directory = future.result()
            done.working_dir, done.status = self.unstaged(directory), utils.JobStatus.COMPLETED
            done.return_value = self.unstaged(value)
        except KeyboardInterrupt:
            raise
        except BaseException as err:  # also that of sys.exit, or of a task that somebody has cancelled
            done.cfg = OmegaConf.masked_copy(self.config, [key for key in self.config if key != "hydra"])
            done.return_value, done.status = err, utils.JobStatus.FAILED
        self.move_files()
        return done

    def unstaged(self, path: Any) -> Any:
        old, new = str(self.stage), str(self.sweep)
        return type(path)(str(path).replace(old, new)) if isinstance(path, (str, Path)) and old in str(path) else path

    def move_files(self) -> None:
        for path in sorted(self.stage.rglob("*")):
            target = self.sweep / path.relative_to(self.stage)
            if path.is_dir() and not path.is_symlink():
                target.mkdir(parents=True, exist_ok=True)
                continue
            if self.seen.get(path) == signature_of(path.lstat()):  # the job has not written it
                continue
            if os.path.lexists(target) and self.seen.get(target) != signature_of(target.lstat()):
                seconds = (Path("%s.conflict-%d" % (target, number)) for number in itertools.count(self.number))
                first, target = target, next(one for one in seconds if not os.path.lexists(one))
                tell("job %d has also written %s, so its version ends with %s" % (self.number, first, target.suffix))
            if path.name == "hydra.yaml":
                rewrite(path, lambda text: text.replace(bytes(self.stage), bytes(self.sweep)))
            shutil.move(str(path), str(target))
        shutil.rmtree(self.stage, ignore_errors=True)
