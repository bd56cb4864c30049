"""peewee's models and introspection."""

import os

import peewee

db = peewee.PostgresqlDatabase(os.environ["DSN"], options="-c catalog_types=postgres")


class Note(db.Model):
    text = peewee.CharField(index=True)
    body = peewee.BlobField(null=True)


db.drop_tables([Note])
db.create_tables([Note])
with db.atomic():
    assert Note.create(text="a", body=b"\xff").id == 1
    Note.insert_many([{"text": "b"}, {"text": "c"}]).execute()
assert Note.update(text="z").where(Note.id > 1).execute() == 2
assert bytes(Note.get(Note.text == "a").body) == b"\xff"
assert [(column.name, column.primary_key) for column in db.get_columns("note", "doc")] == [
    ("id", True),
    ("text", False),
    ("body", False),
]
assert db.get_primary_keys("note", "doc") == ["id"]
assert sorted(index.columns for index in db.get_indexes("note", "doc")) == [["id"], ["text"]]
