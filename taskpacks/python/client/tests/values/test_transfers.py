"""How many requests values take, and how interrupted transfers continue."""

import hashlib
import json
import os
import socket
import struct
import sys
import tempfile
import threading
import unittest

from pytasks import ClusterError, File, cluster, task
from pytasks._transport import outbox, transfer
from pytasks._values import files

sys.path.append(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

import fake  # noqa: E402
from with_node import TestWithNode  # noqa: E402


@task(name="x.main.echo", exact=True)
def echo(x):
    pass


class Handler(fake.Handler):
    def handle_request(self):
        node, path = self.server, self.path.partition("?")[0]
        if not path.startswith(("/files", "/uploads")) and "/files/" not in path:
            return super().handle_request()
        if self.refuses_size():
            return None
        length = int(self.headers.get("Content-Length") or 0)
        cut = node.cuts.pop(0) if node.cuts and self.command != "HEAD" and (length or "/files/" in path) else None
        body = self.rfile.read(min(length, cut or length))
        node.requests.append((self.command, path, length or self.headers["Range"]))
        node.gate.wait(30)
        if node.is_old and path.startswith(("/files/batch", "/files/read", "/uploads")):
            return self.error(405, "method_not_allowed", "No.")
        if path == "/files/batch":
            stored = []
            while body:
                end = 8 + struct.unpack(">q", body[:8])[0]
                stored.append(self.store(body[8:end]))
                body = body[end:]
            return self.answer(200, {"files": stored})
        if path == "/files/read":
            contents = [node.files[digest] for digest in json.loads(body)["files"]]
            return self.answer(200, b"".join(struct.pack(">q", len(one)) + node.damage(one) for one in contents))
        if self.command == "POST":
            id = self.headers["Pytasks-Upload"]
            node.begun[id] = (node.begun[id] if path != "/files" else b"") + body
            return self.hang_up() if cut else self.answer(200, self.store(node.begun[id]))
        if path.startswith("/uploads/"):
            return self.answer(200, {"received": len(node.begun[path[9:]])})
        if path[-64:] not in node.files:
            return self.error(404, "not_found", "No.")
        start = int((self.headers["Range"] or "bytes=0-")[6:-1])
        rest = node.files[path[-64:]][start:]
        self.send_response(206 if start else 200)
        self.send_header("Content-Length", str(len(rest)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else node.damage(rest[:cut]) if cut else rest)
        self.close_connection = bool(cut)

    do_GET = do_POST = do_HEAD = handle_request

    def hang_up(self):
        self.connection.shutdown(socket.SHUT_RDWR)
        self.close_connection = True

    def store(self, content):
        digest = hashlib.sha256(content).hexdigest()
        self.server.files[digest] = content
        return {"$file": digest}


class Transfers(TestWithNode):
    def setUp(self):
        super().setUp()
        node, self.nodes = self.node, cluster._queue.nodes
        node.RequestHandlerClass, node.run, self.nodes.has_tags = Handler, self.run_task, True
        node.files, node.begun, node.cuts, node.is_old, node.damage = {}, {}, [], False, bytes
        node.gate, self.lacking = threading.Event(), []
        node.gate.set()
        self.patch("pytasks._transport.backoff.Backoff.pause")

    def run_task(self, type, args):
        self.lacking += [digest for digest in outbox.digests_in([json.dumps(args)]) if digest not in self.node.files]
        return {"status": "SUCCESS", "result": args["x"]}

    def echo_all(self, values):
        """Nothing is stored before all calls are made, and nothing is downloaded before all have finished."""
        self.node.gate.clear()
        futures = [echo.submit(value) for value in values]
        fetcher = cluster._queue.watcher.fetcher
        start, fetcher.start = fetcher.start, lambda: len(fetcher.waiting) == len(futures) and release()

        def release():
            fetcher.start = start
            start()

        self.node.gate.set()
        return [future.result(30) for future in futures]

    def test_small_values_share_requests(self):
        self.patch("pytasks._transport.outbox.MAX_REQUESTS", 2)
        self.node.max_body = 1 << 20
        values = [os.urandom(50_000) for _ in range(100)]
        self.assertEqual((self.echo_all(values), self.lacking), (values, []))
        about_files = [path for _, path, _ in self.node.requests if "/files" in path]
        self.assertEqual(set(about_files), {"/files/batch", "/files/read"})
        self.assertLessEqual(len(about_files), 2 + 5 + 3)

    def test_old_cluster(self):
        self.node.is_old = True
        values = [os.urandom(20_000) for _ in range(10)]
        self.assertEqual((self.echo_all(values), self.lacking), (values, []))
        self.assertEqual(list(self.node.files.values()), values)  # in order, because the quota may be full

    def test_damaged_batch(self):
        self.node.damage = lambda content: content[::-1]
        values = [os.urandom(20_000) for _ in range(3)]
        self.assertEqual(self.echo_all(values), values)

    def test_value_may_change_after_submit(self):
        self.node.gate.clear()
        value = bytearray(20_000)
        future = echo.submit(value)
        value[:] = b"other"
        self.node.gate.set()
        self.assertEqual(future.result(30), bytes(20_000))

    def test_refused_value_fails_only_its_call(self):
        self.node.gate.clear()
        self.node.max_body = 100_000
        futures = [echo.submit(os.urandom(20_000))]
        futures.append(echo.submit(os.urandom(200_000)))
        self.node.gate.set()
        self.assertEqual([getattr(future.exception(30), "status", None) for future in futures], [None, 413])
        self.assertEqual(len(self.node.tasks), 1)

    def test_file_changes_but_keeps_its_size_and_time(self):
        self.patch("pytasks._transport.transfer.CLOCK_TICK", 0)
        self.patch("pytasks._transport.transfer.COARSE_TICK", 0)
        with tempfile.TemporaryDirectory() as folder:
            path, new, file = os.path.join(folder, "data"), os.path.join(folder, "new"), None
            for content in b"one", b"two":
                with open(new, "wb") as out:
                    out.write(content)
                os.utime(new, (1000, 1000))
                os.replace(new, path)
                file = file or File(path)
                self.assertEqual(self.node.files[self.nodes.upload(file)["$file"]], content)

    def test_upload_continues(self):
        content = os.urandom(transfer.RESUMABLE + 5)
        for self.node.is_old, want in (False, [0, 1_500_000, 2_500_000]), (True, [0, 0, 0]):
            self.node.cuts, self.node.files, self.node.requests = [1_500_000, 1_000_000], {}, []
            digest = self.nodes.upload(File._of_buffers([content], "x"))["$file"]
            self.assertEqual(self.node.files[digest], content)
            self.assertEqual([len(content) - size for method, _, size in self.node.requests if method == "POST"], want)

    def remote_file(self, content):
        digest = hashlib.sha256(content).hexdigest()
        self.node.files[digest], self.node.requests = content, []
        file = files.from_json({"$file": digest, "size": len(content)})
        file._source = self.nodes, None
        return file

    def test_download_continues(self):
        content, step = os.urandom(7 * transfer.CHUNK), transfer.CHUNK
        with tempfile.TemporaryDirectory() as folder:
            for read in File._buffer, lambda file: File(file.save(folder)).read_bytes():
                self.node.cuts = [step] * 6  # more than ATTEMPTS
                self.assertEqual(read(self.remote_file(content)), content)
                ranges = [wanted for _, path, wanted in self.node.requests if path != "/nodes"]
                self.assertEqual(ranges, [None] + ["bytes=%d-" % (n * step) for n in range(1, 7)])

    def test_damaged_beginning(self):
        content = os.urandom(1000)
        self.node.cuts, self.node.damage = [100], lambda part: part[::-1]
        self.assertEqual(self.remote_file(content)._buffer(), content)
        self.node.cuts = [100] * 100
        self.assertRaisesRegex(ClusterError, "did not arrive", self.remote_file(content)._buffer)


if __name__ == "__main__":
    unittest.main()
