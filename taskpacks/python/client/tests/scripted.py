"""A server that gives prepared answers, as a node behind a proxy would."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

LINES = "application/x-ndjson"
BREAK, HANG = "the connection breaks", "nothing more comes"


def answer(*parts, status=200, type="application/json"):
    """Each part is bytes, a dict for a line of JSON, a function to call, BREAK or HANG."""
    return status, type, parts


class Server(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = "http://127.0.0.1:%d" % self.server_port
        self.answers = []  # for the next requests: results of answer, or HANG
        self.requests = []  # the method with the path, and the headers
        self.hanging, self.closed = threading.Event(), threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def close(self):
        self.closed.set()
        self.shutdown()
        self.server_close()

    def handle_error(self, *_):
        pass  # a client has closed its connection

    @property
    def asked(self):
        return [line for line, _ in self.requests]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle_request(self):
        self.rfile.read(int(self.headers.get("Content-Length") or 0))
        if self.path.endswith("/nodes"):
            return self.send(*answer({"nodes": []}))
        self.server.requests.append((self.command + " " + self.path, self.headers))
        prepared = self.server.answers.pop(0) if self.server.answers else answer(status=404)
        return self.hang() if prepared is HANG else self.send(*prepared)

    do_GET = do_POST = do_CONNECT = handle_request

    def hang(self):
        self.server.hanging.set()
        self.server.closed.wait()
        self.close_connection = True

    def send(self, status, type, parts):
        for part in filter(callable, parts):
            part()
        self.send_response(status)
        self.send_header("Content-Type", type)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        for part in parts:
            if part is HANG:
                return self.hang()
            if part is BREAK:
                self.close_connection = True
                return
            if not callable(part):
                data = part if isinstance(part, bytes) else json.dumps(part).encode() + b"\n"
                self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))
        self.wfile.write(b"0\r\n\r\n")
