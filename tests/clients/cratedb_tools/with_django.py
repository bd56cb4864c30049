"""Runs Django with CrateDB's own backend, which sends the constants of a table's definition as parameters."""

import os

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection
from django.db.models import F, Sum, Value
from django.db.models.functions import Concat

settings.configure(
    DATABASES={"default": {"ENGINE": "cratedb_django", "SERVERS": [f"127.0.0.1:{os.environ['HTTP_PORT']}"]}},
    # The backend cannot be imported unless its own models are the first that Django loads.
    INSTALLED_APPS=["cratedb_django", "django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
    DEFAULT_AUTO_FIELD="cratedb_django.fields.AutoUUIDField",
)
django.setup()

from cratedb_django import fields  # noqa: E402
from cratedb_django.models import CrateDBModel  # noqa: E402


class Ticket(CrateDBModel):
    title = fields.TextField()
    state = fields.TextField(db_default="it's open")
    hours = fields.IntegerField()
    minutes = fields.GeneratedField(expression=F("hours") * 60, output_field=fields.IntegerField(), db_persist=True)
    label = fields.GeneratedField(
        expression=Concat(Value("'#"), "title", output_field=fields.TextField()),
        output_field=fields.TextField(),
        db_persist=True,
    )
    tags = fields.ArrayField(fields.TextField(), default=list)
    details = fields.ObjectField(default=dict)

    class Meta:
        app_label = "desk"
        auto_refresh = True


call_command("migrate", verbosity=0)
with connection.schema_editor() as editor:
    editor.create_model(Ticket)

ticket = Ticket.objects.create(title="printer", hours=2, tags=["office"], details={"floor": 3})
Ticket.objects.create(title="door", hours=1, state="closed")
stored = Ticket.objects.values_list("state", "minutes", "label", "tags", "details").get(pk=ticket.pk)
assert stored == ("it's open", 120, "'#printer", ["office"], {"floor": 3}), stored

Ticket.objects.filter(state="closed").update(hours=F("hours") + 2)
Ticket.refresh()
assert Ticket.objects.aggregate(total=Sum("minutes")) == {"total": 300}

priority = fields.IntegerField(db_default=-1)
priority.contribute_to_class(Ticket, "priority")
with connection.schema_editor() as editor:
    editor.add_field(Ticket, priority)
ticket.delete()
Ticket.refresh()
assert list(Ticket.objects.values_list("title", "priority")) == [("door", -1)]
