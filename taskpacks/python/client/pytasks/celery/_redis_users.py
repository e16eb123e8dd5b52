"""Finds code that takes the URL of the broker or of the result backend for that of Redis, as many add-ons do unless
they have a URL of their own. They connect only when they are used, so the install reads their source."""

import importlib.util
import re
import sys
from pathlib import Path
from typing import Any, Dict, List

from . import _url

READ = r"""(?:\.get\(|\[|\.)\s*["']?(?:celery_)?(broker_url|result_backend)\b(?!["']?\]?\s*=)"""
DIRECT = re.compile(r"redis[\w.]*\.from_url\(\s*(?:url=)?[\w.]*?" + READ, re.IGNORECASE)
FALLBACK = re.compile(r"\bconf" + READ, re.IGNORECASE)
OWN_SETTING = re.compile(r"""\(\s*["']((?!broker_)[a-z_]+_url)["']""")  # as in conf.get("singleton_backend_url")
NOT_READ = ("celery", "kombu", "pytasks", "__main__", "__mp_main__")
MAX_SOURCE = 1 << 20  # how much of a file is read, in bytes


def report(app: Any) -> List[str]:
    lines = []
    for path, module in sources(app).items():
        try:
            with open(path, "rb") as file:
                text = file.read(MAX_SOURCE).decode(errors="replace")
        except OSError:
            continue
        if "redis" not in text.lower():
            continue
        own = sorted(set(OWN_SETTING.findall(text)))
        read = sorted({name.lower() for name in DIRECT.findall(text) + (FALLBACK.findall(text) if own else [])})
        urls = [app.conf.get(name) or app.conf.get(name.upper()) for name in own + read] if read else []
        if any(map(_url.is_ours, urls)) and not any(str(url).startswith(("redis", "sentinel", "unix")) for url in urls):
            lines.append("%s takes %s for the URL of Redis, which pytasks:// is not: keep a Redis running, and %s" % (
                module, " or ".join(read), "set %s to its URL" % " or ".join(own) if own else "give this code its URL"
            ))
    return lines


def sources(app: Any) -> Dict[str, str]:
    """Returns the names of the imported modules by their files, and those of the scheduler, which only beat imports."""
    found = {}
    scheduler = re.split("[.:]", str(app.conf.beat_scheduler))[0]
    spec = importlib.util.find_spec(scheduler) if scheduler.isidentifier() and scheduler not in sys.modules else None
    for folder in spec and spec.submodule_search_locations or ():
        found.update({str(path): scheduler for path in sorted(Path(folder).glob("*.py"))})
    for name, module in list(sys.modules.items()):
        # Reading an attribute in the usual way would run the code of a lazy module.
        is_module = issubclass(type(module), type(sys))
        path = object.__getattribute__(module, "__dict__").get("__file__") if is_module else None
        if isinstance(path, str) and path.endswith(".py") and name.split(".")[0] not in NOT_READ:
            found[path] = name
    return found
