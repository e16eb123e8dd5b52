"""The client behind proxies, with connections that break or stay silent, and with a user who presses Ctrl-C."""

import _thread
import contextlib
import io
import os
import socket
import ssl
import sys
import threading
import unittest
import unittest.mock

from scripted import BREAK, HANG, LINES, Server, answer
from test_hangs import TimeOfTest
from with_node import TestWithNode, wait

import pytasks
from pytasks import ClusterError, cluster, workflow
from pytasks._base.frames import ThreadFrames
from pytasks._base.signature import NOT_CONVERTED
from pytasks._calls.future import TaskFuture
from pytasks._program.options import Options
from pytasks._calls.locate import send_script
from pytasks._program.script import Script
from pytasks._transport.nodes import Login, Nodes

END = {"end": True}


class WithServer(TestWithNode):
    def setUp(self):
        super().setUp()
        self.server = Server()
        self.addCleanup(self.server.close)
        self.nodes = Nodes([self.server.url])
        self.pauses = []
        clock = unittest.mock.Mock(monotonic=lambda: sum(self.pauses), sleep=self.pauses.append)
        self.patch("pytasks._transport.backoff.time", TimeOfTest(clock))

    def after(self, seconds):
        return lambda: self.pauses.append(seconds)

    def future(self):
        return TaskFuture(unittest.mock.Mock(nodes=self.nodes), id="t")


class Logs(WithServer):
    def follow(self, *answers):
        self.server.answers = list(answers)
        return self.future().logs(follow=True)

    def test_continues_at_the_position(self):
        lines = self.follow(
            answer({"after": "1", "text": "one\ntw"}, b'{"after":"2","te', BREAK, type=LINES),
            answer(b"<html>", status=504), answer({}),
            answer(b"\n", {"after": "2", "base64": "b8M="}, {"code": "token_expired", "message": "over"}, type=LINES),
            answer({"after": "3", "base64": "qQoK"}, {"after": "4", "text": "last"}, END, type=LINES),
        )
        self.assertEqual(list(lines), ["one", "two\xe9", "", "last"])
        self.assertEqual([line.partition("?")[2] for line in self.server.asked], [
            "follow=1", "follow=1&after=1", "", "follow=1&after=1", "follow=1&after=2",
        ])

    def test_silent_connection(self):
        self.patch("pytasks._transport.nodes.ANSWER_TIMEOUT", 1)
        self.patch("pytasks._transport.connection.ANSWER_TIMEOUT", 1)
        lines = self.follow(
            answer({"after": "1", "text": "one\n"}, HANG, type=LINES),
            answer({"after": "2", "text": "two\n"}, END, type=LINES),
        )
        self.assertEqual(list(lines), ["one", "two"])

    def test_proxy_that_cuts_off_for_hours(self):
        cut = [answer(self.after(60), status=504), answer({})]
        lines = self.follow(*cut * 100, answer({"after": "1", "text": "late\n"}, END, type=LINES))
        self.assertEqual(list(lines), ["late"])

    def test_gives_up(self):
        self.patch("pytasks._transport.backoff.STREAM_PATIENCE", 5)
        with self.assertRaisesRegex(ClusterError, "breaks every time"):
            list(self.follow(*[answer(b"\n", BREAK, type=LINES)] * 100))

    def test_error_comes_at_the_call(self):
        with self.assertRaisesRegex(ClusterError, "no such task"):
            self.follow(answer({"code": "not_found", "message": "no such task"}, status=404))

    def test_earlier_release(self):
        lines = self.follow(
            answer({"after": "1", "text": "one\nt"}, BREAK, type=LINES),
            answer({"code": "bad_query", "message": "after"}, status=400),
            answer(b"on", b"e\ntwo\nth", BREAK, type="text/plain"),
            answer({"after": "1", "text": "one\nt"}, BREAK, type=LINES),
            answer({"after": "2", "text": "one\ntwo\nthree\n"}, END, type=LINES),
        )
        self.assertEqual(list(lines), ["one", "two", "three"])

    def test_earlier_release_with_another_log(self):
        for other in b"two\nthree\n", b"o":
            lines = self.follow(answer(b"one\n", BREAK, type="text/plain"), answer(other, type="text/plain"))
            self.assertEqual(next(lines), "one")
            self.assertRaisesRegex(ClusterError, "cannot continue", next, lines)


class CutOff(WithServer):
    def send(self, *answers):
        self.server.answers = list(answers)
        with contextlib.redirect_stderr(io.StringIO()) as printed:
            send_script(Script("sim", "sim.py", {"sim.py": b""}), self.nodes)
        return printed.getvalue()

    def test_slow_installation(self):
        printed = self.send(
            *[answer(self.after(30), status=504)] * 5,
            answer(self.after(30), b"\n", BREAK, type=LINES),
            answer(self.after(30), b"\n\n", type=LINES),
            answer(b"\n", {"status": 503, "code": "no_leader", "message": "later"}, type=LINES),
            answer(b"\n", {"warnings": ["other", "task f: " + NOT_CONVERTED]}, type=LINES),
        )
        self.assertEqual((printed, self.server.answers), ("pytasks: task f: %s\n" % NOT_CONVERTED, []))
        self.assertEqual(self.server.requests[0][1]["Accept"], LINES)

    def test_slow_installation_fails(self):
        error = {"status": 422, "code": "bad_pack", "message": "No.", "detail": "Because."}
        with self.assertRaisesRegex(ClusterError, r"^No\. Because\.$") as raised:
            self.send(answer(b"\n", error, type=LINES))
        self.assertEqual((raised.exception.status, raised.exception.code), (422, "bad_pack"))

    def test_installation_has_an_end(self):
        for seconds, attempts in (300, range(3, 5)), (0, range(20, 30)):
            self.server.requests.clear()
            self.assertRaisesRegex(ClusterError, "502", self.send, *[answer(self.after(seconds), status=502)] * 99)
            self.assertIn(len(self.server.requests), attempts)

    def test_read_after_a_long_timeout(self):
        self.server.answers = [answer(self.after(60), status=504), answer({"ok": True})]
        self.assertEqual(self.nodes.request("GET", "/packs"), {"ok": True})

    def test_workflow(self):
        with workflow("w") as flow:
            wait.submit()
        flow._cluster = unittest.mock.Mock(_queue=unittest.mock.Mock(nodes=self.nodes))
        running, done = ({"status": status, "steps": []} for status in ("STARTED", "SUCCESS"))
        self.server.answers = [answer(self.after(8), status=504), answer(running)] * 10 + [answer(done)]
        self.assertEqual(flow.wait(), "SUCCESS")
        self.assertEqual(["wait=" in line for line in self.server.asked], [True, False] * 10 + [True])

    def test_events(self):
        self.server.answers = [
            answer({"events": [], "after": "7"}), *[answer(self.after(12), status=504)] * 10,
            answer({"events": [{"n": 8}], "after": "8"}),
        ]
        self.assertEqual(next(pytasks.Cluster(self.server.url).events(status="FAILURE")), {"n": 8})
        self.assertEqual(set(self.server.asked[1:]), {"GET /events?wait=20&status=FAILURE&after=7"})


class Proxy(WithServer):
    def through(self, address, **variables):
        with unittest.mock.patch.dict(os.environ, variables):
            return Nodes([address], wait=0).request("GET", "/packs")

    def test_http(self):
        self.server.answers = [answer({})]
        self.through("http://node.invalid:8080/api", PYTASKS_PROXY="ann:p%40ss@" + self.server.url[len("http://"):])
        line, headers = self.server.requests[0]
        self.assertEqual(line, "GET http://node.invalid:8080/api/packs")
        self.assertEqual((headers["Host"], headers["Proxy-Authorization"]), ("node.invalid:8080", "Basic YW5uOnBAc3M="))

    def test_https(self):
        self.server.answers = [answer(status=407)]
        with self.assertRaisesRegex(ClusterError, r"through the proxy 127\.0\.0\.1:\d+: .*407"):
            self.through("https://node.invalid", PYTASKS_PROXY=self.server.url.replace("//", "//ann:p%40ss@"))
        line, headers = self.server.requests[0]
        self.assertEqual((line, headers["Proxy-Authorization"]), ("CONNECT node.invalid:443", "Basic YW5uOnBAc3M="))

    def test_not_for_this_machine(self):
        self.server.answers = [answer({})]
        self.through(self.server.url, PYTASKS_PROXY=self.node.url)
        self.assertEqual((self.server.asked, self.node.requests), (["GET /packs"], []))

    def test_other_variables_give_a_hint(self):
        self.patch("socket.create_connection", side_effect=socket.gaierror(-2, "Name not known"))
        with self.assertRaisesRegex(ClusterError, r'Name not known.*set PYTASKS_PROXY="\$HTTPS_PROXY"'):
            self.through("https://node.invalid", HTTPS_PROXY=self.server.url)
        self.assertEqual(socket.create_connection.call_args[0][0], ("node.invalid", 443))

    def test_wrong_values(self):
        for value in "socks5://a:secret@host", "http://a:secret@", "a:secret@host:port", "http://host/secret", "a b":
            with self.assertRaisesRegex(ValueError, "^PYTASKS_PROXY") as raised:
                self.through(self.server.url, PYTASKS_PROXY=value)
            self.assertNotIn("secret", str(raised.exception))


class NotANode(WithServer):
    """Whatever answers in place of a node, the client does not take it for an old one."""

    def error_at(self, address):
        with self.assertRaises(ClusterError) as raised:
            Nodes([address], wait=0).takes_tags()
        self.assertNotRegex(str(raised.exception), "(?i)upgrade|pytasks dev")
        return str(raised.exception)

    def test_pages(self):
        for status, want in {
            200: "a web page", 302: "a web page", 400: "uses HTTPS: set PYTASKS_ADDR=https://", 403: "not a node",
            404: "not from a pytasks", 407: "needs a login", 413: "too large", 502: "no answer from a node",
        }.items():
            body = b"Client sent an HTTP request to an HTTPS server." if status == 400 else b"<html>"
            self.server.answers = [answer(body, status=status, type="text/html")] * 4
            self.assertIn(want, self.error_at(self.server.url))

    def test_other_service(self):
        self.server.answers = [answer(b"OK", type="text/plain")] * 5
        self.assertIn("something other than JSON", self.error_at(self.server.url))
        with self.assertRaisesRegex(ClusterError, "something other than JSON"):
            self.nodes.request("GET", "/packs")

    def test_old_node_behind_a_strict_proxy(self):
        refused = answer(b"<html>", status=403, type="text/html")
        self.server.answers = [refused, answer({"level": 2}), refused]
        self.assertFalse(self.nodes.takes_tags())

    def test_tls(self):
        address = self.server.url.replace("http", "https")
        plain = ssl.SSLError(1, "wrong version number")
        plain.reason = "WRONG_VERSION_NUMBER"
        self.patch("ssl.SSLContext.wrap_socket", side_effect=plain)
        self.assertIn("set PYTASKS_ADDR=" + self.server.url, self.error_at(address))
        for code, want in {18: "SSL_CERT_FILE", 62: "a name that its certificate has", 10: "Renew"}.items():
            ssl.SSLContext.wrap_socket.side_effect = err = ssl.SSLCertVerificationError(1, "verify failed")
            err.verify_code = code
            self.assertIn(want, self.error_at(address))


class OldWorkers(WithServer):
    def test_settings_of_matplotlib(self):
        told, options = [], Options("", with_zone=False)
        self.patch("pytasks._program.options.tell", told.append)
        options.values = {"matplotlib": {"figure.dpi": "300"}}
        for status, count in [
            ({"level": 3}, 1), ({"level": 3, "upgrade": {"level": 4, "waiting_for": ["b"]}}, 1),
            ({"level": 3, "upgrade": {"level": 4, "waiting_for": []}}, 0), ({"level": 4}, 0), (b"<html>", 0),
        ]:
            told.clear()
            self.server.answers, nodes = [answer(status)] * 2, Nodes([self.server.url], wait=0)
            options.check_cluster(nodes)
            options.check_cluster(nodes)
            self.assertEqual(len(told), count, status)


class CtrlC(TestWithNode):
    """_thread.interrupt_main does not wake the main thread, just like Ctrl-C on Windows."""

    def interrupts(self, call, inside):
        """Presses Ctrl-C once the main thread has been in a function with this name for a while."""
        ended = threading.Event()

        def press():
            seen = 0
            while not ended.wait(0.02):
                with ThreadFrames():
                    frame = sys._current_frames()[threading.main_thread().ident]
                    while frame is not None and frame.f_code.co_name != inside:
                        frame = frame.f_back
                seen = seen + 1 if frame else 0
                if seen == 3:
                    _thread.interrupt_main()
                    if not ended.wait(60):
                        os.write(2, b"Ctrl-C does not interrupt %s\n" % inside.encode())
                        os._exit(1)

        threading.Thread(target=press, daemon=True).start()
        try:
            with self.assertRaises(KeyboardInterrupt), contextlib.redirect_stderr(io.StringIO()):
                call()
        finally:
            ended.set()

    def test_results(self):
        self.interrupts(wait.remote, "result")
        self.assertEqual([task["status"] for task in self.node.tasks.values()], ["REVOKED"])
        self.interrupts(wait.submit().exception, "exception")
        self.interrupts(lambda: wait.submit().result(3600), "result")
        for ordered in True, False:
            self.interrupts(lambda: list(wait.map([1], ordered=ordered)), "_next_future")

    def test_queue(self):
        self.interrupts(lambda: cluster._queue.submitter.wait_until(lambda: False), "wait_until")

    def test_login_in_another_thread(self):
        user = Login("ann", "secret")
        user.lock = threading.Lock()
        user.lock.acquire()
        self.interrupts(lambda: user.valid_token(None), "valid_token")

    def test_answers(self):
        self.patch("pytasks._transport.nodes.ANSWER_TIMEOUT", 3600)
        self.patch("pytasks._transport.connection.ANSWER_TIMEOUT", 3600)
        server = Server()
        self.addCleanup(server.close)
        server.answers = [HANG, answer(b"one", HANG, type="text/plain")]
        nodes = Nodes([server.url])
        self.interrupts(lambda: nodes.request("GET", "/events"), "getresponse")
        lines = TaskFuture(unittest.mock.Mock(nodes=nodes), id="t").logs(follow=True)
        self.interrupts(lambda: list(lines), "read_text")


if __name__ == "__main__":
    unittest.main()
