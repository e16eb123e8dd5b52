"""A node for tests. It has the part of the API that the client uses, and can misbehave."""

import base64
import json
import socket
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

from fake_workflows import Workflows

SCHEMA = {
    "description": "Adds two numbers.",
    "type": "object",
    "properties": {"x": {"type": "integer"}, "y": {"type": "integer", "default": 1}},
    "required": ["x"],
    "additionalProperties": False,
}


class Node(ThreadingHTTPServer):
    """Runs the task types x.main.add; x.main.fail, with the type of an exception; and x.main.wait, which ends
    only if its argument is 0."""

    daemon_threads = True
    request_queue_size = 100

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = "http://127.0.0.1:%d" % self.server_port
        self.changed = threading.Condition()
        self.tasks = {}  # by id; guarded by changed
        self.keys = {}  # answers by Idempotency-Key; guarded by changed
        self.workflows = Workflows(self)
        self.requests = []  # method, path and Authorization of each
        self.needs = ""  # an argument that each task must have
        self.repaired = False  # x.main.fail succeeds
        self.items = []  # the next answers to GET /task/:id/items
        self.events = []  # of GET /events, which returns one at a time; their positions are their ids
        self.logins, self.token_ttl = 0, 3600
        self.max_batch = None  # the queue has no room for a batch with more tasks
        self.max_body = None  # in bytes
        self.received = 0  # bytes of all bodies that were read
        self.waits = []  # the ids of each POST /tasks/wait
        self.wait_answers = []  # the next answers to POST /tasks/wait
        self.extra = {}  # more fields for the answers to submissions
        self.connections = set()
        self.faults = []  # for the next requests: a status, (status, code), "drop", "answer lost" or "half an answer"
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()
        for connection in list(self.connections):
            try:
                connection.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass  # the client has closed it

    def handle_error(self, *_):
        pass  # a client has closed its connection

    def count(self, path):
        return sum(request[1] == path for request in self.requests)

    def submit(self, tasks):
        ids = []
        for task in tasks:
            id = task.get("id") or "%s-%d" % (self.server_port, len(self.tasks))
            self.tasks[id] = {"id": id, "type": task["type"], "args": task["args"], "request": task, **self.run(task["type"], task["args"])}
            ids.append(id)
        self.changed.notify_all()
        return ids

    def has_other(self, tasks):
        """Reports whether the id of a task is taken. A single task may be repeated."""
        ids = [task["id"] for task in tasks if "id" in task]
        old = [self.tasks[id]["request"] for id in ids if id in self.tasks]
        return len(set(ids)) < len(ids) or bool(old) and old != tasks

    def run(self, type, args):
        if type == "x.main.add":
            return {"status": "SUCCESS", "result": args.get("x", 0) + (1 if args.get("y") is None else args["y"])}
        if type == "x.main.fail" and not self.repaired:
            trace = 'Traceback (most recent call last):\n  File "x/main.py", line 3, in fail\n'
            error = {"type": args["type"], "message": "no", "traceback": trace}
            return {"status": "FAILURE", "reason": "error", "error": error}
        if type == "x.main.fail" or args.get("n") == 0:
            return {"status": "SUCCESS", "result": "done"}
        return {"status": "STARTED", "progress": {"fraction": 0.5, "text": "half"}}

    def cancel(self, id):
        with self.changed:
            if self.tasks[id]["status"] != "STARTED":
                return False
            self.tasks[id]["status"] = "REVOKED"
            self.changed.notify_all()
            return True


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self):
        super().setup()
        self.server.connections.add(self.connection)

    def finish(self):
        self.server.connections.discard(self.connection)
        super().finish()

    def log_message(self, *_):
        pass

    def answer(self, status, value):
        body = value if isinstance(value, bytes) else json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def error(self, status, code, message, **more):
        self.answer(status, {"message": message, "code": code, "request_id": "r", **more})

    def handle_expect_100(self):
        return not self.refuses_size() and super().handle_expect_100()

    def refuses_size(self):
        """Refuses a body that is too large without reading it, as a node does."""
        limit = self.server.max_body
        if limit is None or int(self.headers.get("Content-Length") or 0) <= limit:
            return False
        self.error(413, "too_large", "The body is too large. The limit is %d bytes." % limit)
        self.close_connection = True
        return True

    def handle_request(self):
        node = self.server
        if self.refuses_size():
            return
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        node.received += len(body)
        path = self.path.partition("?")[0]
        node.requests.append((self.command, path, self.headers.get("Authorization")))
        fault = node.faults.pop(0) if node.faults and path != "/nodes" else None
        if fault == "drop":
            self.close_connection = True
        elif isinstance(fault, int):
            self.error(fault, "no_leader" if fault == 503 else "token_missing", "Not now.")
        elif isinstance(fault, tuple):
            self.error(*fault, "Not now.")
        elif path == "/tasks/wait" and node.wait_answers:
            self.answer(200, node.wait_answers.pop(0))
        elif path == "/tasks/batch":
            self.batch(json.loads(body)["tasks"], fault)
        elif path == "/task" and self.command == "POST":
            self.batch([json.loads(body)], fault)
        elif path == "/task":
            self.list(dict(parse_qsl(self.path.partition("?")[2])))
        elif path.startswith("/workflows"):
            self.workflows(self.path, json.loads(body or "{}"), fault)
        elif path == "/tasks/wait":
            self.wait(json.loads(body)["ids"])
        elif path == "/token":
            node.logins += 1
            claims = json.dumps({"n": node.logins, "iat": 1000, "exp": 1000 + node.token_ttl}).encode()
            self.answer(200, {"token": "a.%s.b" % base64.urlsafe_b64encode(claims).decode().rstrip("=")})
        elif path == "/nodes":
            self.answer(200, {"nodes": [{"status": "alive", "http": url} for url in getattr(node, "others", [])]})
        elif path == "/cluster" and getattr(node, "level", None):
            self.answer(200, {"level": node.level})
        elif path == "/packs/x":
            tasks = [{"type": "x.main." + name, "doc": "Does it.", "schema": SCHEMA} for name in ("add", "other")]
            self.answer(200, {"name": "x", "tasks": tasks})
        elif path.endswith("/cancel"):
            if node.cancel(path.split("/")[2]):
                self.answer(200, {})
            else:
                self.error(409, "finished", "The task has already finished.")
        elif path == "/events":
            query = dict(parse_qsl(self.path.partition("?")[2]))
            start = int(query.get("after", len(node.events) if "since" not in query else 0))
            self.answer(200, {"events": node.events[start:start + 1], "after": str(min(start + 1, len(node.events)))})
        elif path.endswith("/items"):
            self.answer(200, node.items.pop(0))
        elif path.endswith("/stack"):
            self.answer(200, b"Thread MainThread\n")
        elif path.endswith("/logs"):
            self.answer(200, b"one\ntwo\n")
        elif path.split("/")[-1] in node.tasks:
            self.answer(200, node.tasks[path.split("/")[-1]])
        else:
            self.error(404, "not_found", "There is nothing at %s." % path)

    do_GET = do_POST = do_HEAD = do_DELETE = handle_request

    def workflows(self, path, body, fault):
        """Answers requests about workflows."""
        node, key = self.server, self.headers["Idempotency-Key"]
        with node.changed:
            status, answer = node.keys.get(key) or node.workflows.answer(path + "/delete" * (self.command == "DELETE"), body)
            if key is not None and status < 300:
                node.keys[key] = status, answer
        if fault == "answer lost":
            self.close_connection = True
        else:
            self.answer(status, answer)

    def list(self, query):
        """Answers with a page of two tasks, newest first."""
        found = [
            task for task in reversed(list(self.server.tasks.values()))
            if query.get("tag") in [None, *task["request"].get("tags", ())] and query.get("status") in (None, task["status"])
            and task["id"].startswith(query.get("id", ""))
        ]
        start = int(query.get("cursor", 0))
        items = [{**task, "error": {**task["error"], "traceback": ""}} if "error" in task else task for task in found]
        more = {"next_cursor": str(start + 2)} if len(found) > start + 2 else {}
        self.answer(200, {"items": items[start:start + 2], **more})

    def batch(self, tasks, fault):
        node = self.server
        wrong = [
            {"task": index, "message": "x is wrong"} for index, task in enumerate(tasks)
            if task["args"].get("x") == "bad" or node.needs not in {**task["args"], "": None}
        ]
        wrong += [
            {"task": index, "message": "no", "code": "type", "param": "x", "want": "<class 'int'>", "got": "<class 'str'>"}
            for index, task in enumerate(tasks) if task["args"].get("x") == "text"
        ]
        if wrong:
            self.error(422, "invalid_task", "x is wrong", errors=wrong)
            return
        if node.max_batch is not None and len(tasks) > node.max_batch:
            self.error(429, "queue_full", "The queue is full.")
            return
        time.sleep(0.002)  # like a disk, so that more tasks gather
        with node.changed:
            key = self.headers["Idempotency-Key"]
            taken = key not in node.keys and node.has_other(tasks)
            if key not in node.keys and not taken:
                node.keys[key] = node.submit(tasks)
        if taken:
            self.error(409, "id_taken", "another task has this id")
            return
        if fault == "answer lost":
            self.close_connection = True
        elif fault == "half an answer":
            self.send_response(200)
            self.send_header("Content-Length", "1000")
            self.end_headers()
            self.wfile.write(b'{"ids":["')
            self.close_connection = True
        elif self.path == "/tasks/batch":
            self.answer(200, {"ids": node.keys[key], **node.extra})
        else:
            self.queued(*node.keys[key])

    def queued(self, id):
        """Answers POST /task."""
        node, seconds = self.server, self.path.partition("?wait=")[2]
        if not seconds:
            return self.answer(200, {"id": id, "status": node.tasks[id]["status"], **node.extra})
        with node.changed:
            finished = node.changed.wait_for(lambda: self.finished(id), float(seconds))
        self.answer(200 if finished else 202, {**node.tasks[id], **node.extra})

    def wait(self, ids):
        node = self.server
        with node.changed:
            node.waits.append(ids)
            node.changed.notify_all()
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        self.chunk(b"\n")
        left = dict.fromkeys(ids)
        while left:
            lines = []
            with node.changed:
                if not any(self.finished(id) for id in left):
                    node.changed.wait(1)
                for id in [id for id in left if self.finished(id)]:
                    del left[id]
                    lines.append(json.dumps(node.tasks.get(id) or {"id": id, "code": "not_found", "message": "no such task"}))
            if not self.chunk("".join(line + "\n" for line in lines).encode() or b"\n"):
                return
        self.chunk(b"")

    def finished(self, id):
        return id not in self.server.tasks or self.server.tasks[id]["status"] != "STARTED"

    def chunk(self, data):
        try:
            self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
            return True
        except OSError:
            self.close_connection = True
            return False
