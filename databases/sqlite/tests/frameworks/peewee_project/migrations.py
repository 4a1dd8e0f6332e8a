"""One step of a peewee project: `create`, or the name of a column to drop."""

import sys

from peewee import Model, SqliteDatabase, TextField
from playhouse.migrate import SqliteMigrator, migrate

database = SqliteDatabase("app.db", timeout=60)
migrator = SqliteMigrator(database)


class Item(Model):
    name = TextField()
    note = TextField(null=True)
    code = TextField(null=True, unique=True)

    class Meta:
        database = database
        table_name = "shop_item"


step = sys.argv[1]
with database.atomic("IMMEDIATE"):
    if step == "create":
        database.create_tables([Item])
    else:
        if step == "code":
            migrate(migrator.drop_index("shop_item", "item_code"))
        migrate(migrator.drop_column("shop_item", step))
