"""A Django application with a reference table and three co-located tables."""

from django.db import models


class Country(models.Model):
    code = models.CharField(max_length=2, unique=True)
    name = models.CharField(max_length=80)


class Customer(models.Model):
    name = models.TextField(db_index=True)
    country = models.ForeignKey(Country, models.PROTECT, null=True)
    tags = models.JSONField(default=dict)


class Account(models.Model):
    customer = models.OneToOneField(Customer, models.CASCADE, primary_key=True)
    balance = models.PositiveBigIntegerField(default=0)


class Purchase(models.Model):
    pk = models.CompositePrimaryKey("customer", "number")
    customer = models.ForeignKey(Customer, models.CASCADE, db_index=False)
    number = models.IntegerField()
    total = models.DecimalField(max_digits=12, decimal_places=2)
