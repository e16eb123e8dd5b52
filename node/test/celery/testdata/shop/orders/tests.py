from unittest import mock

from django.test import TestCase

from . import tasks
from .models import Note, Order


class OrderTests(TestCase):
    def test_order_sends_a_receipt_after_the_commit(self):
        with mock.patch("orders.tasks.send_receipt.delay") as delay:
            with self.captureOnCommitCallbacks(execute=True):
                self.client.post("/order/5")
                delay.assert_not_called()
        delay.assert_called_once_with(Order.objects.get().pk)

    def test_receipt_is_sent_eagerly(self):
        with self.captureOnCommitCallbacks(execute=True):
            self.client.post("/order/5")
        self.assertEqual(Note.objects.get(kind="receipt").text, str(Order.objects.get().pk))

    def test_report_adds_all_orders(self):
        Order.objects.bulk_create([Order(amount=2), Order(amount=3)])
        self.client.post("/report")
        self.assertEqual(Note.objects.get(kind="report").text, "5")

    def test_receipt_needs_an_order(self):
        with self.assertRaises(Order.DoesNotExist):
            tasks.send_receipt.delay(404)

    def test_reminder(self):
        self.assertEqual(tasks.remind("Ann"), "Hello, Ann")
        self.assertEqual(tasks.remind.apply_async(["Ann"], countdown=60).get(), "Hello, Ann")
