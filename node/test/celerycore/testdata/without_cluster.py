"""Tests of pytasks.celery that need no node. Nothing listens at PYTASKS_ADDR."""

import json
import os
import pickle
import unittest
import warnings

from celery import Celery, chord
from kombu.exceptions import ContentDisallowed, OperationalError

import orders
from pytasks.celery import _client, _messages, _outcomes

NOWHERE = os.environ["PYTASKS_ADDR"].partition("://")[2]


class URLs(unittest.TestCase):
    def test_forms(self):
        for url, want in {
            "pytasks://": _client.Target(),
            "pytasks:///shop": _client.Target(pack="shop"),
            "pytasks://a//": _client.Target("http://a:8080"),
            "pytasks://ann:p%2F@ss@a:1,[::1]:2/x": _client.Target("http://a:1,http://[::1]:2", "ann", "p/@ss", "", "x"),
            "pytasks://:ptk_x@a;pytasks://b": _client.Target("http://a:8080,http://b:8080", token="ptk_x"),
            "pytasks+https://ptk_x@a": _client.Target("https://a", token="ptk_x"),
        }.items():
            self.assertEqual(tuple(_client.parse_url(url)), tuple(want), url)

    def test_errors_show_no_secret(self):
        for url in (
            "pytasks://ann:secret/x@a", "pytasks://secret@a", "pytasks://a?token=secret", "pytasks://ann:secret",
            "pytasks://ptk_secret", "pytasks://ann:secret@a;pytasks://bob:secret@b", "pytasks://ann:12;secret@a",
            "pytasks://ann:secret;x@a", "pytasks+https://:ptk_secret@",
        ):
            with self.assertRaises(ValueError, msg=url) as caught:
                _client.parse_url(url)
            self.assertNotIn("secret", str(caught.exception))

    def test_celery_shows_no_secret(self):
        for url in ("pytasks://ann:secret@a:1,b:2/shop", "pytasks+https://ptk_secret@a", "pytasks://:ptk_secret@a"):
            app = Celery(broker=url, backend=url, set_as_current=False)
            shown = [repr(app.connection()), app.backend.as_uri(), str(pickle.dumps(app.AsyncResult("x")))]
            self.assertNotIn("secret", " ".join(shown))
            self.assertEqual(app.connection().clone().as_uri(include_password=True), url)


class Messages(unittest.TestCase):
    def test_json_that_the_cluster_would_change_is_text(self):
        for text in ('{"$file": "x"}', '{"\\u0024pytasks": 1}', "[NaN]", "[1.10]", '"\\ud800"', "[" * 90 + "]" * 90):
            payload = _messages.pack_payload(_messages.JSON, "utf-8", text)
            self.assertEqual(payload.get("text"), text)
        for text in ('{"a":1.5}', '"\\ud83d\\ude00"', json.dumps([["[" * 90]] * 90)):
            self.assertEqual(_messages.pack_payload(_messages.JSON, "utf-8", text), {"value": json.loads(text)})

    def test_arguments_come_back(self):
        for task, args, kwargs, want in (
            (orders.add, [1], {"y": 2}, {"x": 1, "y": 2}),
            (orders.echo, [1, 2, 3], {"z": 4}, {"first": 1, "rest": [2, 3], "z": 4}),
            (orders.echo, [], {"rest": 1}, {}),
            (orders.echo, [1], {"first": 2}, {}),
            (orders.echo, [], {"$celery": 1}, {}),
            (orders.add, [1, 2, 3], {}, dict.fromkeys("xy", _messages.ELSEWHERE)),
            (orders.add, [1], {}, dict.fromkeys("xy", _messages.ELSEWHERE)),
        ):
            arguments = json.loads(json.dumps(_messages.arguments_for(orders.app, task.name, args, kwargs, {})))
            self.assertEqual({name: arguments[name] for name in arguments if name != "$celery"}, want)
            self.assertEqual(_messages.call_of(orders.app, {"id": "i", "args": arguments}), ("i", args, kwargs))

    def test_ids(self):
        self.assertEqual(_messages.cluster_id("order-1"), "order-1")
        ids = {_messages.cluster_id(id) for id in ("a/b", "a b", "..", "é", "x" * 129, "x" * 130, "a\n")}
        self.assertEqual(len(ids), 7)
        for id in ids:
            self.assertRegex(id, r"\A[0-9a-f-]{36}\Z")

    def test_results_are_unpickled_only_by_the_result_serializer(self):
        app = Celery(broker="pytasks://", backend="pytasks://", set_as_current=False)
        app.conf.accept_content = ["json", "pickle"]
        with self.assertRaises(ContentDisallowed):
            _outcomes.load_value(app.backend, _messages.dump_payload({"result": 1}, "pickle"))


class Callers(unittest.TestCase):
    def test_eager(self):
        warnings.filterwarnings("ignore", "Shouldn't retrieve|Results are not stored")
        app = Celery(broker="pytasks://", backend="pytasks://", set_as_current=False)
        app.conf.task_always_eager = True
        add, total = app.task(orders.add.run, shared=False), app.task(orders.total.run, shared=False)
        self.assertEqual((add.s(1, 2) | add.s(3)).delay().get(), 6)
        self.assertEqual(chord([add.s(1, 1), add.s(2, 2)], total.s()).delay().get(), 6)
        add.update_state("report", "PROGRESS", 0.5)
        self.assertEqual(app.AsyncResult("report").info, 0.5)
        add.store_eager_result = True
        self.assertEqual(app.AsyncResult(add.delay(1, 2).id).get(), 3)

    def test_unreachable(self):
        url = "pytasks://ann:secret@" + NOWHERE
        app = Celery(broker=url, backend=url, set_as_current=False)
        app.conf.update(broker_transport_options={"max_retries": 0}, task_publish_retry=False)
        for call in (lambda: app.send_task("orders.add"), lambda: app.AsyncResult("x").state):
            with self.assertRaisesRegex(OperationalError, "Cannot reach the node at http://" + NOWHERE):
                call()


if __name__ == "__main__":
    unittest.main()
