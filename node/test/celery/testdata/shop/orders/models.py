from django.db import models


class Order(models.Model):
    amount = models.IntegerField()
    is_packed = models.BooleanField(default=False)


class Note(models.Model):
    """Something that a task has done."""

    kind = models.TextField()
    text = models.TextField()


class Stoppage(models.Model):
    """While there is one, the warehouse does not work."""
