"""Decides how much of its pack a piece of code can see, besides the names that it uses. See _source/digests.py.

A module that is in none of these lists is a library about which we know nothing. It may read docstrings, or find a
function by a name in a file. We only assume that no answer depends on how it reads the text of the source."""

from __future__ import annotations

import enum
import re
from typing import AbstractSet, Mapping

from .used_names import Uses


class Sight(enum.IntEnum):
    """What code can see. Each value includes those before it."""

    NAMES = 0  # the definitions whose names it uses, and data files
    CODE = 1  # all definitions, docstrings, documents and tests
    SOURCE = 2  # every byte of the pack, and the name of its release


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


# The sight of modules and of the things in them. The longest name that matches decides.
MODULES = {
    **dict.fromkeys(_names("""
        __future__ abc array base64 binascii bisect calendar cmath collections colorsys contextlib contextvars copy
        dataclasses datetime decimal difflib enum errno fnmatch fractions functools graphlib hashlib heapq hmac html
        ipaddress itertools json math numbers operator pprint queue random re reprlib secrets statistics string struct
        textwrap threading time typing typing_extensions unicodedata uuid zlib zoneinfo
        sys.byteorder sys.exit sys.float_info sys.getrecursionlimit sys.maxsize sys.platform sys.setrecursionlimit
        sys.stderr sys.stdin sys.stdout sys.version sys.version_info warnings.filterwarnings warnings.simplefilter
        warnings.warn
        pytasks.Call pytasks.ClusterError pytasks.Permanent pytasks.Retry pytasks.TaskCancelled pytasks.TaskFailed
        pytasks.TaskFuture pytasks.TaskStopped pytasks.TaskTimeout pytasks.current pytasks.progress pytasks.task
    """), Sight.NAMES),
    # These open files. But a task does not run in the folder of its pack, and needs __file__ or the like to find it.
    **dict.fromkeys(_names("""
        asyncio bz2 codecs concurrent configparser csv glob gzip http io logging lzma multiprocessing os pathlib shutil
        socket sqlite3 ssl tarfile tempfile tomllib urllib xml zipfile numpy pandas requests scipy pytasks.File
    """), Sight.NAMES),
    **dict.fromkeys(_names("logging.config numpy.testing string.Formatter"), Sight.CODE),
    **dict.fromkeys(_names("""
        __main__ bdb builtins cProfile code codeop ctypes dis doctest faulthandler gc imp importlib importlib_resources
        inspect linecache marshal modulefinder pdb pkg_resources pkgutil profile pty pyclbr pydoc runpy site subprocess
        sys timeit trace traceback tracemalloc unittest warnings zipimport
    """), Sight.SOURCE),
}
# The built-in functions that give Sight.SOURCE. A call such as getattr(x, "name") counts as x.name.
BUILTINS = _names("breakpoint compile delattr dir eval exec getattr globals hasattr help locals setattr vars")
# Attributes, methods and their keywords, whatever object they belong to. The level of logging is among them, because
# nodes take it from the block under if __name__ == "__main__".
ATTRIBUTES = {
    **dict.fromkeys(_names("allow_pickle eval query read_pickle"), Sight.CODE),  # of numpy and pandas
    **dict.fromkeys(_names("""
        _getframe _sys ag_code ag_frame attrgetter builtins cr_code cr_frame create_subprocess_exec
        create_subprocess_shell execl execle execlp execlpe execv execve execvp execvpe f_back f_code f_globals f_lineno
        f_locals findCaller formatException get_stack getEffectiveLevel getsource gi_code gi_frame inspect isEnabledFor
        lineno methodcaller pathname popen posix_spawn posix_spawnp print_stack spawnl spawnle spawnlp spawnlpe spawnv
        spawnve spawnvp spawnvpe sys system tb_frame tb_lineno traceback
    """), Sight.SOURCE),
}
# Reading any other name of this form, such as __file__ or __dict__, gives Sight.SOURCE.
SPECIAL = re.compile(r"__[a-z]\w*__")
SPECIAL_NAMES = {
    "__doc__": Sight.CODE,
    **dict.fromkeys(_names("""
        __add__ __aenter__ __aexit__ __all__ __author__ __call__ __cause__ __class__ __contains__ __context__
        __delitem__ __enter__ __eq__ __exit__ __ge__ __getitem__ __gt__ __hash__ __init__ __init_subclass__ __iter__
        __le__ __len__ __lt__ __main__ __members__ __module__ __mul__ __name__ __ne__ __new__ __next__ __post_init__
        __qualname__ __repr__ __setitem__ __slots__ __str__ __sub__ __version__ __wrapped__
    """), Sight.NAMES),
}
LOG_FIELDS = _names("lineno pathname")  # in the text of a format


def sight_of(uses: Uses, imported: Mapping[str, AbstractSet[str]], modules: AbstractSet[str]) -> Sight:
    """Returns what some code can see. imported says what the names in the pack stand for that come from outside, such
    as {"np": {"numpy"}}, with "*" for star imports. modules has the names that stand for the pack's own modules."""
    found = [Sight.SOURCE for _ in uses.variables & BUILTINS]
    stars = [source[:-len(".*")] for source in imported.get("*", ())]
    attributes = uses.attributes | uses.keywords | (uses.variables if stars else set())
    found += [ATTRIBUTES.get(name, Sight.NAMES) for name in attributes]
    read = uses.variables | uses.attributes | uses.words
    found += [SPECIAL_NAMES.get(name, Sight.SOURCE) for name in read if SPECIAL.fullmatch(name)]
    for chain in uses.chains:
        found += [module_sight(".".join((source, *chain))) for source in stars]
        for i, name in enumerate(chain):
            found += [module_sight(".".join((source, *chain[i + 1:]))) for source in imported.get(name, ())]
        if chain[-1] in modules:  # whoever gets a module can look at all of it
            found.append(Sight.CODE)
    if "__del__" in uses.assigned:  # even a variable that nobody reads keeps an object alive
        found.append(Sight.CODE)
    if ("__name__",) in uses.chains and "__name__" in uses.assigned or uses.words & LOG_FIELDS:
        found.append(Sight.SOURCE)
    return max(found, default=Sight.NAMES)


def module_sight(name: str) -> Sight:
    """Returns the sight of something that is not in the pack, such as "os.path.join"."""
    while name and name not in MODULES:
        name = name.rpartition(".")[0]
    return MODULES.get(name, Sight.CODE)
