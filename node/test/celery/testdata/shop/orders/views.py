from celery import chord
from celery.result import AsyncResult
from django.db import transaction
from django.http import JsonResponse
from django.urls import path

from . import tasks
from .models import Note, Order, Stoppage


def place_order(request, amount):
    with transaction.atomic():
        order = Order.objects.create(amount=amount)
        transaction.on_commit(lambda: tasks.send_receipt.delay(order.pk))
        if amount == 0:
            transaction.set_rollback(True)
    return JsonResponse({"text": str(order.pk)})


def pack(request, order_id):
    return JsonResponse({"text": tasks.pack.delay(order_id).id})


def call_courier(request):
    return JsonResponse({"text": tasks.call_courier.delay().id})


def report(request):
    amounts = [tasks.amount_of.s(order.pk) for order in Order.objects.all()]
    return JsonResponse({"text": chord(amounts)(tasks.write_report.s()).id})


def remind(request, name):
    return JsonResponse({"text": tasks.remind.apply_async([name], countdown=1).id})


def result(request, id):
    return JsonResponse({"text": str(AsyncResult(id).get(timeout=120))})


def stop_warehouse(request):
    return JsonResponse({"text": str(Stoppage.objects.create().pk)})


def start_warehouse(request):
    return JsonResponse({"text": str(Stoppage.objects.all().delete()[0])})


def notes(request, kind):
    return JsonResponse({"list": [note.text for note in Note.objects.filter(kind=kind)]})


def packed(request):
    return JsonResponse({"list": [str(order.pk) for order in Order.objects.filter(is_packed=True)]})


urlpatterns = [
    path("order/<int:amount>", place_order),
    path("pack/<int:order_id>", pack),
    path("courier", call_courier),
    path("report", report),
    path("remind/<name>", remind),
    path("result/<id>", result),
    path("warehouse/stop", stop_warehouse),
    path("warehouse/start", start_warehouse),
    path("notes/<kind>", notes),
    path("packed", packed),
]
