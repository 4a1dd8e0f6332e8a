from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0003_fill_slug")]
    # For a field with a default, Django rebuilds the table.
    operations = [migrations.AddField("item", "stock", models.IntegerField(db_default=0))]
