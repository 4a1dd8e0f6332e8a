from django.db import models


class Item(models.Model):
    id = models.AutoField(primary_key=True)
    name = models.TextField(unique=True)
    slug = models.TextField(null=True)
    stock = models.IntegerField(db_default=0)
