"""The model in the version that VERSION names. FILTER turns on the guide's filter."""

import os

import sqlalchemy as sa
from alembic import context

version = int(os.environ["VERSION"])
metadata = sa.MetaData()
columns = [sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.Text)]
if version >= 2:
    columns.append(sa.Column("stock", sa.Integer))
if version < 3:
    columns.append(sa.Column("old", sa.Text))
sa.Table("shop_item", metadata, *columns)
include_name = lambda name, kind, _: kind != "table" or not name.startswith("kvwatch_")

with sa.create_engine("sqlite:///app.db").connect() as connection:
    context.configure(
        connection=connection,
        target_metadata=metadata,
        render_as_batch=True,
        include_name=include_name if os.environ["FILTER"] else None,
    )
    with context.begin_transaction():
        context.run_migrations()
