"""Devices of a few kinds, and their readings."""

from django.db import models


class Kind(models.Model):
    name = models.TextField(unique=True)


class Device(models.Model):
    serial = models.TextField()
    kind = models.ForeignKey(Kind, models.PROTECT)
    reports = models.IntegerField(default=0)


class Reading(models.Model):
    pk = models.CompositePrimaryKey("device", "at")
    device = models.ForeignKey(Device, models.CASCADE, db_index=False)
    at = models.DateTimeField()
    value = models.IntegerField()
