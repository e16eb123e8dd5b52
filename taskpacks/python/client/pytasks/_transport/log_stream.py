"""Follows the log of a task, across broken connections and lost nodes."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import http.client
import json
import os
from typing import Any, Iterator, Optional
from urllib.parse import quote

from .._values.failures import ClusterError
from . import backoff
from .connection import LINES, is_temporary, split_lines
from .nodes import WORKED_AFTER


def follow_log(nodes: Any, task_path: str) -> Iterator[str]:
    """Returns the lines of a log as they come. It sends the first request at once, so that this call has its error."""
    log = Log(nodes, task_path)
    parts = log.parts(log.open(nodes.patience))
    return (line.decode(errors="replace") for lines in split_lines(parts) for line in lines)


class Log:
    """How far a log has been read.

    Nodes name the position after each part, and continue there. Those of earlier releases send plain text, always from
    its beginning. Then this leaves out the bytes that it has had."""

    def __init__(self, nodes: Any, task_path: str) -> None:
        self.nodes, self.task_path = nodes, task_path
        self.backoff = backoff.Backoff()
        self.position = ""
        self.size, self.hash = 0, hashlib.sha256()  # of all bytes so far
        self.repeated, self.repeated_hash = 0, hashlib.sha256()  # of those before the next byte of the current answer
        self.ended = False

    def open(self, patience: Optional[float]) -> Any:
        while True:
            path = self.task_path + "/logs?follow=1" + ("&after=" + quote(self.position) if self.position else "")
            try:
                response = self.nodes.open("GET", path, headers={"Accept": LINES}, patience=0)
            except ClusterError as err:
                if err.status == 400 and self.position:  # an earlier release
                    self.position = ""
                    continue
                if not is_temporary(err):
                    raise
                # An earlier release sends nothing while the task is silent. So only another request can tell.
                self.nodes.read("GET", self.task_path, patience=patience)
                self.pause()
                continue
            self.repeated = self.size if self.position else 0
            self.repeated_hash = self.hash.copy() if self.position else hashlib.sha256()
            return response

    def pause(self) -> None:
        if not self.backoff.reconnect():
            raise ClusterError("The log did not arrive: the connection to the cluster breaks every time.")

    def parts(self, response: Any) -> Iterator[bytes]:
        process = os.getpid()
        while True:
            try:
                yield from self.read_lines(response) if response.is_lines else self.read_text(response)
            finally:
                if process == os.getpid():  # a child process must not end its parent's connection
                    response.close()
            if self.ended:
                self.check_repeated()
                return
            self.nodes.avoid(response.address)
            self.pause()
            response = self.open(backoff.STREAM_PATIENCE)

    def read_lines(self, response: Any) -> Iterator[bytes]:
        connected = backoff.Stopwatch()
        for lines in response.lines():
            for event in map(json.loads, filter(None, lines)):
                if "after" in event:
                    part = self.new(base64.b64decode(event.get("base64", "")) + event.get("text", "").encode())
                    self.position = event["after"] if self.repeated == self.size else ""
                    yield part
                self.ended = self.ended or bool(event.get("end"))
            if connected.elapsed > WORKED_AFTER:  # this connection works, even if a proxy cuts it soon
                self.backoff.reset()
            self.nodes.keep_token_valid()

    def read_text(self, response: Any) -> Iterator[bytes]:
        self.position = ""
        with contextlib.suppress(OSError, http.client.HTTPException):
            response.sock.settimeout(None)  # there is no pulse
            for part in response.parts():
                yield self.new(part)
            response.finish()
            self.ended = True

    def new(self, part: bytes) -> bytes:
        """Returns a part of an answer without what earlier answers had."""
        old, new = part[:self.size - self.repeated], part[self.size - self.repeated:]
        self.repeated += len(old)
        self.repeated_hash.update(old)
        if self.repeated == self.size:
            self.check_repeated()
        if new:
            self.backoff.reset()
            self.hash.update(new)
            self.size += len(new)
            self.repeated, self.repeated_hash = self.size, self.hash.copy()
        return new

    def check_repeated(self) -> None:
        if self.repeated_hash.digest() != self.hash.digest():
            raise ClusterError(
                "The connection broke, and a node of an earlier release cannot continue this log: call logs() again."
            )
