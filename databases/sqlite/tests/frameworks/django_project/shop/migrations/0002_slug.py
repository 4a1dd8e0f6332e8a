from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    # A nullable field becomes ALTER TABLE .. ADD COLUMN.
    operations = [migrations.AddField("item", "slug", models.TextField(null=True))]
