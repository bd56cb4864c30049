"""Exercises Django: the migrations and models of its built-in applications, and inspectdb."""

import io
import os

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models

settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": "django",
            "USER": "crate",
            "HOST": "127.0.0.1",
            "PORT": os.environ["PGPORT"],
            "OPTIONS": {"options": "-c unenforced=except_unique"},
        }
    },
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions"],
)
django.setup()
call_command("migrate", verbosity=0)
call_command("flush", interactive=False)

User, Group = apps.get_model("auth.User"), apps.get_model("auth.Group")
user = User.objects.create_user("operator")
user.groups.add(*Group.objects.bulk_create([Group(name="day"), Group(name="night")]))
User.objects.update_or_create(username="operator", defaults={"is_staff": True})
assert list(User.objects.annotate(n=models.Count("groups")).values_list("is_staff", "n")) == [(True, 2)]
assert User.objects.filter(username__icontains="PERA", date_joined__year__gt=2000).exists()
assert user.delete()[0] == 3


class Event(models.Model):
    data = models.JSONField()
    source = models.GenericIPAddressField()

    class Meta:
        app_label = "auth"
        indexes = (models.Index(fields=["source", "-id"], name="by_source"),)


with connection.schema_editor() as editor:
    editor.create_model(Event)
Event.objects.create(data={"a": {"b": 2}}, source="10.0.0.1")
event = Event.objects.get(data__a__b=2, data__a__b__gt=1, data__has_key="a", source="10.0.0.1")
assert (event.data, event.source) == ({"a": {"b": 2}}, "10.0.0.1")
described = io.StringIO()
call_command("inspectdb", "auth_event", stdout=described)
assert "data = models.JSONField()" in described.getvalue(), described.getvalue()
index = connection.introspection.get_constraints(connection.cursor(), "auth_event")["by_source"]
assert (index["columns"], index["orders"], index["type"]) == (["source", "id"], ["ASC", "DESC"], "idx"), index
