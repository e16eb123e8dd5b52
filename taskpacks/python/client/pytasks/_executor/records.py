"""Passes the log records of calls to the program's handlers. runner/adapters/log_records.py is the worker's side."""

from __future__ import annotations

import logging
import os
import pickle
import sys
from typing import Any, Dict, NamedTuple

RECORD = 0  # in the output of a task, stands in the place of a file descriptor


class Logger(NamedTuple):
    level: int = logging.NOTSET
    propagate: bool = True
    disabled: bool = False
    has_handlers: bool = False


def loggers() -> Dict[str, Any]:
    """Returns the loggers that are configured, by name. The root is "", and "*" has the level of logging.disable."""
    found: Dict[str, Any] = {"*": Logger(logging.root.manager.disable)}
    # A worker takes a logger with the script's name for __main__, unless it is listed.
    script = os.path.splitext(os.path.basename(getattr(sys.modules["__main__"], "__file__", None) or ""))[0]
    for name, logger in [("", logging.root), *logging.root.manager.loggerDict.copy().items()]:
        if isinstance(logger, logging.Logger):
            if logger.level or logger.handlers or logger.disabled or not logger.propagate or name in ("", script):
                has_handlers = any(type(handler) is not logging.NullHandler for handler in logger.handlers)
                found[name] = Logger(int(logger.level), bool(logger.propagate), bool(logger.disabled), has_handlers)
    return found


def handle(data: bytes) -> None:
    """Gives a record to the handlers of one logger. The worker has followed the way up to the root."""
    name, is_printed, attributes = pickle.loads(data)
    record = logging.makeLogRecord(attributes)
    if logging.getLogger(record.name).filter(record):
        for handler in list(logging.getLogger(name).handlers):
            if record.levelno >= handler.level and not (is_printed and type(handler) is logging.StreamHandler):
                handler.handle(record)
