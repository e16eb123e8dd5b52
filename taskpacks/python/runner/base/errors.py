"""Describes exceptions for the node, with tracebacks that show only the pack's code."""

import errno
import os
import re
import sys

from pytasks import Retry
from pytasks._base import patches, runtime
from pytasks._base.errors import READ_ONLY_DATA, SEND_FOLDER, failure_name
from pytasks._values.plain import message_of
from . import modules

FOLDER = os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep  # has this package and pytasks
MAX_TEXT = 8 << 10  # for messages and tracebacks, in characters: every node stores them with the task
observers: list = []  # functions that get each exception and its description, while its frames still exist
gpu_warnings: list = []  # for the callers of this worker; see checks/cuda.py


class PackError(Exception):
    """The whole pack is unusable."""


class ArgumentError(Exception):
    """An argument cannot be converted to the type that the function expects."""


class ResultError(Exception):
    """The return value cannot be written as JSON."""


PackError.__module__ = ArgumentError.__module__ = ResultError.__module__ = "__main__"  # tracebacks show only the name


def describe_error(pack, err, whose):
    """Describes an exception for the node. whose is the code that raised it, such as "the task". It is
    only needed for the message about sys.exit."""
    denied, has_folder = denials(), pack.folder_copy is not None
    if denied and has_folder:
        denied.append("Of your own files, a call has only those in %s" % pack.folder_copy.path)
    if isinstance(err, SystemExit):
        message = "%s called sys.exit(%s)" % (whose, "" if err.code is None else repr(err.code))
    else:
        message = message_of(err)
        runtime.notices.discard(message)  # the caller gets it as an error
        if is_missing_memory(err):
            message += MEMORY_HINT
        elif has_folder and pack.folder_copy.data and refused_data(pack.folder_copy, err):
            message += ". " + READ_ONLY_DATA % refused_data(pack.folder_copy, err)
        elif is_in_shared_folder(err):
            message += SHARED_HINT
        elif has_folder and isinstance(err, OSError) and err.errno == errno.EXDEV:
            message += MOUNT_HINT
        elif pack.script and not has_folder and isinstance(err, OSError) and is_around(pack, err.filename):
            message += AROUND_HINT
        elif isinstance(err, OSError) and pack.modules.contains(err.filename):
            if is_refused(err):
                message += READ_ONLY_HINT
            elif pack.script and isinstance(err, FileNotFoundError) and not has_folder:
                message += BESIDE_HINT
        elif isinstance(err, OSError) and is_refused(err) and leads_into(err.filename, pack.folder):
            message += READ_ONLY_HINT
        elif isinstance(err, OSError) and any(" %s " % (err.filename,) in sentence for sentence in denied):
            message, denied = ". ".join([message, *denied]), []
        elif isinstance(err, (PermissionError, FileNotFoundError)) and is_outside(err.filename):
            message += SANDBOX_HINT
        elif isinstance(err, OSError) and pack.script:
            watcher = getattr(getattr(runtime.runtime, "process", None), "watcher", None)
            message += watcher.lookups.hint_for(message) if watcher and watcher.lookups else ""
        if pack.laptop:
            message += pack.laptop.hint_for(message)
        message += "".join(" " + note for note in notes_of_causes(err) if note not in message)
        if pack.is_loaded and lacks_gpu(message):
            message += ". The task has no GPU: " + gpu_advice(pack)
        variable = missing_variable(err)
        if variable and not variable.startswith("PYTASKS_"):  # the node sets these itself
            is_application = hasattr(pack, "options")  # its tasks get all of its variables
            message += VARIABLE_HINT % (variable, pack.name) if is_application else SECRETS_HINT % variable
        if isinstance(err, (NameError, TypeError)) and not pack.is_loaded:
            from pytasks._base.signature import version_note

            message += version_note(err)
    try:
        text = traceback_of(pack, err)
    except Exception:
        text = ""
    if text and isinstance(err, FileNotFoundError):
        from pytasks._program.workdir import missing_file_note

        text += missing_file_note(err, pack.modules.roots, "" if has_folder else pack.script)
    if pack.is_loaded:  # the code has swallowed these errors, so they may or may not be the cause
        text += "".join(sentence + ".\n" for sentence in denied)
        is_pool = getattr(getattr(runtime.runtime, "process", None), "keeps_changes", False)
        if not is_pool and ASK_FOR_GPU not in message:  # an error of a @task has no warnings
            text += "".join("pytasks: %s.\n" % warning for warning in gpu_warnings)
    elif denied:
        message = ". ".join([message.rstrip("."), *denied])
    described = {
        "type": type(err).__name__, "message": shorten(message), "traceback": shorten(text), "classes": classes_of(err),
    }
    try:
        from pytasks._values.exceptions import describe

        if not isinstance(err, (PackError, ArgumentError, ResultError)):  # the caller's __main__ is another one
            described["exception"] = describe(err, described["message"])
    except Exception:
        pass  # for example, the task has used up its memory; the caller still gets the rest
    if isinstance(err, Retry):
        described["retry"] = True
        if err.after is not None:
            described["retry_after"] = max(1, round(err.after * 1000))  # in ms; 0 would mean that it is not set
    for observe in observers:
        observe(err, described)
    return described


def notes_of_causes(err):
    """Yields the advice of hub.py, also if a library has raised its own exception instead."""
    for _ in range(10):  # causes can form a cycle
        notes = vars(err).get("__notes__")
        if isinstance(notes, list):
            yield from (note for note in notes if isinstance(note, str) and note.startswith("pytasks: this node"))
        err = err.__cause__ or err.__context__
        if err is None:
            return


def lacks_gpu(message):
    """Reports whether an error says that CUDA has found no GPU, and the task has none. See also machine.LacksGPU."""
    return not os.environ.get("CUDA_VISIBLE_DEVICES") and any(words in message.lower() for words in NO_GPU)


def gpu_advice(pack):
    is_application = hasattr(pack, "options")  # the tasks of Celery and Django have no option gpu
    return ASK_FOR_GPU + (", in a function with pytasks' @task" if is_application else "")


def is_around(pack, path):
    """Reports whether a path is in the node's folder for packs, but not in this pack."""
    path = os.path.normpath(path) if isinstance(path, str) else ""
    return path.startswith(os.path.dirname(pack.folder) + os.sep) and not pack.modules.contains(path + os.sep)


def denials():
    """Describes the paths that the node has denied to the running task, or else to the import."""
    module = sys.modules.get(__name__.partition(".")[0] + ".checks.denied")  # few workers need to import it
    return module.sentences() if hasattr(module, "sentences") else []


def classes_of(err):
    """Returns the names of an exception's classes, for the option retry_on."""
    names = [failure_name(cls) for cls in type(err).__mro__[:-1]]
    if type(err).__name__ == "timeout":  # socket.timeout is a class of its own before Python 3.10
        names.append("TimeoutError")
    return names[:20]


NO_GPU = (
    "no cuda gpus", "no cuda-capable device", "no nvidia driver", "cudaerrornodevice", "cuda_error_no_device",
    "cuda.is_available() is false", "/dev/nvidia", "cudagetdevicecount", "cuda driver initialization failed",
    "cudaerrorinsufficientdriver", "initialize backend 'cuda'",
)
ASK_FOR_GPU = "ask for one with the option gpu=1, or for a share of one with gpu=0.25"
SANDBOX_HINT = (
    ". Tasks run in a sandbox, which does not contain this file. For scratch files, use the module tempfile"
    " inside the task. For a path on the nodes, run `pytasks up --shared PATH`, or start them with --task-read or"
    " --task-write"
)
READ_ONLY_HINT = (
    ". On a node, the folder with the code is read-only. Return the content or a pytasks.File, or write to a disk of"
    " `pytasks up --shared PATH` or --task-write"
)
SHARED_HINT = (
    ". The calls of a task with concurrency share their working directory, so it is read-only."
    " Use the module tempfile, which gives each file a name of its own"
)
BESIDE_HINT = ". If this file is beside the script on your machine, " + SEND_FOLDER
AROUND_HINT = ". If this path is built from __file__, " + SEND_FOLDER
MOUNT_HINT = (
    '. On a node, your folder and TMPDIR are different mounts. Use shutil.move, or give the scratch file dir="."'
)
MEMORY_HINT = (
    ". Workers on the cluster share no memory with your program or with each other, so they cannot open a SharedMemory."
    " Pass values as arguments, and return the results"
)


def is_missing_memory(err):
    """Reports whether the code has failed to open a block of shared memory by its name."""
    frame = last_frame(err) if isinstance(err, (PermissionError, FileNotFoundError)) else None
    is_there = frame is not None and frame.f_globals.get("__name__") == "multiprocessing.shared_memory"
    return is_there and frame.f_locals.get("create") is False


def refused_data(copy, err):
    """Returns the data folder that the code has tried to change, or "". Libraries may name the file only in a text."""
    text = message_of(err).replace("\0", "")
    if not re.search("Read-only file system|Permission denied|not permitted|resource busy|cross-device", text):
        return ""
    names = [name for name in (getattr(err, "filename", None), getattr(err, "filename2", None)) if type(name) is str]
    names = names or re.findall(r"[^\s'\":]*/[^\s'\":]*", text)
    if not names and "Read-only" in text:
        return " or ".join(copy.paths[1:])
    return next(filter(None, map(copy.data_around, names)), "")


def is_in_shared_folder(err):
    """Reports whether the code has tried to write to the working directory of a shared process."""
    is_shared = getattr(runtime.runtime, "is_shared", False)
    return isinstance(err, PermissionError) and is_shared and leads_into(err.filename, os.curdir)


def leads_into(path, folder):
    """Reports whether a path leads into a folder, also through a link, as relative ones do in an application."""
    try:
        return os.path.realpath(os.fsdecode(path)).startswith(os.path.realpath(folder) + os.sep)
    except (OSError, TypeError, ValueError):
        return False


def last_frame(err):
    """Returns the frame that has raised an exception, or None."""
    last = err.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    return last and last.tb_frame


def is_refused(err):
    return isinstance(err, PermissionError) or err.errno == errno.EROFS


def is_outside(path):
    """Reports whether a file, or the folder where it should be, is missing from the sandbox."""
    try:
        if not os.path.isabs(path):
            return False
        while not os.path.exists(path):
            path = os.path.dirname(path)
        os.listdir(path if os.path.isdir(path) else os.path.dirname(path))
        return False
    except PermissionError:
        with open("/proc/self/status") as status:  # is there a sandbox?
            return "NoNewPrivs:\t1" in status.read()
    except Exception:
        return False  # for example, the path is a descriptor or bytes, or this system has no /proc


SECRETS_HINT = '. To get this environment variable, add secrets=["%s"] to @task or to the pool, and read it in the function'
VARIABLE_HINT = ". To set this environment variable, run: pytasks var set %s --pack %s"


def missing_variable(err):
    """Returns the name of the environment variable that the code looked up in os.environ, if err says
    that it is not set."""
    frame = last_frame(err) if isinstance(err, KeyError) else None
    if frame is not None and frame.f_code is os._Environ.__getitem__.__code__:
        return os.fsdecode(frame.f_locals["key"])  # os.environb has bytes
    return None


def traceback_of(pack, err):
    """Returns the traceback of the pack's code, without the frames of this program, importlib and
    asyncio around it."""
    import traceback

    if isinstance(err, ArgumentError) and err.__cause__ is not None:
        err = err.__cause__  # the pack's own code may have raised it, for example the constructor of a dataclass
    elif err.__cause__ is not None:
        from pytasks._base.tracebacks import drop_repeated_cause

        drop_repeated_cause(err)
    asyncio = sys.modules.get("asyncio")
    machinery = (FOLDER, "<frozen importlib") + ((os.path.dirname(asyncio.__file__),) if asyncio else ())
    frames, last, frame = None, None, err.__traceback__
    while frame is not None:
        name = frame.tb_frame.f_code.co_filename
        if frames is None and not name.startswith(machinery):
            frames = frame
        if frames is not None and not name.startswith(FOLDER):
            if last is not None and last.tb_next.tb_frame.f_code.co_filename in (modules.__file__, patches.__file__):
                last.tb_next = frame  # leaves out a redirected import, or the hooks of a method
            last = frame
        frame = frame.tb_next
    if last is not None:
        last.tb_next = None  # leaves out the frames of progress() and retry() when they raise an exception
    chained = err.__cause__ or not err.__suppress_context__ and err.__context__
    if frames is None and not chained and not isinstance(err, SyntaxError):
        return ""
    try:
        text = "".join(traceback.format_exception(type(err), err, frames))
    except Exception:  # Python 3.15 searches the pack's package for a missing module, and fails to list it
        text = "Traceback (most recent call last):\n%s%s: %s\n" % (
            "".join(traceback.format_tb(frames)), type(err).__name__, message_of(err)
        )
    return pack.shorten_paths(text)


def shorten(text):
    """Shortens a long text. It keeps the start and, because it matters more in a traceback, a
    longer part of the end."""
    if len(text) <= MAX_TEXT:
        return text
    head = MAX_TEXT // 4
    return text[:head] + "\n...\n" + text[head + 5 - MAX_TEXT:]
