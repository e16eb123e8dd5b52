import time

from celery import shared_task

from .models import Note, Order, Stoppage

GREETING = "Hello"


def wait_for_warehouse():
    while Stoppage.objects.exists():
        time.sleep(0.1)


@shared_task
def send_receipt(order_id):
    order = Order.objects.get(pk=order_id)
    Note.objects.create(kind="receipt", text=order.pk)


@shared_task(acks_late=True)
def pack(order_id):
    wait_for_warehouse()
    Order.objects.filter(pk=order_id).update(is_packed=True)


@shared_task
def call_courier():
    Note.objects.create(kind="courier", text="called")
    wait_for_warehouse()


@shared_task
def amount_of(order_id):
    return Order.objects.get(pk=order_id).amount


@shared_task
def write_report(amounts):
    Note.objects.create(kind="report", text=sum(amounts))
    return sum(amounts)


@shared_task
def remind(name):
    return "%s, %s" % (GREETING, name)


@shared_task
def count_stock(warehouse):
    Note.objects.create(kind="stock", text="%s %s" % (GREETING, warehouse))
