"""Gives a worker of an Executor the loggers of its caller, as a forked process has them. The handlers stay with the
caller, because they write to its files and streams, so the records travel."""

from __future__ import annotations

import logging
import os
import pickle
from typing import Any, Callable, Dict

from pytasks._executor.envelope import Logger
from pytasks._executor.pickling import PROTOCOL, is_atom

LINE = logging.Formatter(logging.BASIC_FORMAT)  # for the task's log


class Loggers:
    def __init__(self, script: str, send: Callable[[bytes], None], process_name: str) -> None:
        """script is the name of the module that is __main__ in the caller."""
        self.script, self.send, self.process_name = script, send, process_name
        self.known: Dict[str, Logger] = {}
        self.last: Any = None  # the latest record in the task's log

    def apply(self, loggers: Dict[str, Logger]) -> None:
        """Takes over what the caller has changed since the last task. Other changes are those of its calls."""
        if loggers == self.known:
            return
        is_first = not self.known
        if is_first and self.script not in loggers:
            self.rename_script()
        for name in loggers.keys() | self.known.keys():
            wanted = loggers.get(name, Logger())
            if name == "*" and wanted != self.known.get(name):
                logging.disable(wanted.level)
            elif wanted != self.known.get(name):
                self.configure(name, wanted, is_first)
        self.known = loggers
        if logging.lastResort is not None:
            logging.lastResort.setLevel(logging.WARNING)

    def rename_script(self) -> None:
        known = logging.root.manager.loggerDict
        logging.getLogger(self.script)
        for name, logger in list(known.items()):
            if isinstance(logger, logging.Logger) and (name + ".").startswith(self.script + "."):
                logger.name = "__main__" + name[len(self.script):]
                known[logger.name] = logger

    def configure(self, name: str, wanted: Logger, is_first: bool) -> None:
        logger = logging.getLogger(name)
        logger.setLevel(wanted.level)
        logger.propagate, logger.disabled = wanted.propagate, wanted.disabled
        replaces_all = is_first and (wanted.has_handlers or not name)  # those of the import, which the caller has too
        logger.handlers = [kept for kept in logger.handlers if not replaces_all and not isinstance(kept, Forwarder)]
        if wanted.has_handlers:
            logger.handlers.append(Forwarder(self, name))


class Forwarder(logging.Handler):
    """Stands for the handlers of one of the caller's loggers."""

    def __init__(self, loggers: Loggers, logger: str) -> None:
        super().__init__()
        self.loggers, self.logger = loggers, logger

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = LINE.format(record)  # also sets message and exc_text
            if self.loggers.last is not record:
                self.loggers.last = record
                os.write(2, (line + "\n").encode(errors="backslashreplace"))
            attributes = {name: as_data(value) for name, value in vars(record).items() if name != "args"}
            attributes.update(msg=record.message, args=None, exc_info=None)
            if record.processName == "MainProcess":  # nobody has imported multiprocessing
                attributes["processName"] = self.loggers.process_name
            # A library that is imported only now adds the handler that it has also added in the caller.
            others = logging.getLogger(self.logger).handlers if self.logger else []
            is_printed = any(type(handler) is logging.StreamHandler for handler in others)
            self.loggers.send(pickle.dumps((self.logger, is_printed, attributes), PROTOCOL))
        except Exception:
            self.handleError(record)


def as_data(value: Any, depth: int = 4) -> Any:
    """Returns a value that the caller can load without any code of the program."""
    if is_atom(value) or type(value) in (str, bytes):
        return value
    if depth and type(value) in (list, tuple):
        return type(value)(as_data(item, depth - 1) for item in value)
    if depth and type(value) is dict:
        return {as_data(key, 0): as_data(item, depth - 1) for key, item in value.items()}
    return str(value)
