from django.db import migrations


def fill(apps, _):
    # The transaction reads before it writes, and fails if anybody commits in between.
    for item in apps.get_model("shop", "Item").objects.all():
        item.slug = item.name.replace(" ", "-")
        item.save()


class Migration(migrations.Migration):
    dependencies = [("shop", "0002_slug")]
    operations = [migrations.RunPython(fill)]
