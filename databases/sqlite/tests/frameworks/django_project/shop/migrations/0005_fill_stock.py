from django.db import migrations


def fill(apps, _):
    for item in apps.get_model("shop", "Item").objects.all():
        item.stock = item.id
        item.save()


class Migration(migrations.Migration):
    dependencies = [("shop", "0004_stock")]
    operations = [migrations.RunPython(fill)]
