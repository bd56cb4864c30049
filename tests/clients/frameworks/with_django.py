"""A shop in Django: generated migrations, the admin, and get-or-create and upserts from several workers."""

import io
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import django
from django.apps import apps
from django.core.management import call_command
from django.db import IntegrityError, connection, models
from django.test import Client
from workers import NAMES, WORKERS, race

MODELS = """
from django.db import models
from django.db.models.functions import Lower, Now

class Tag(models.Model):
    name = models.SlugField(max_length=20, unique=True)
    uses = models.PositiveIntegerField(default=0)

class Item(models.Model):
    owner = models.ForeignKey("auth.User", models.CASCADE)
    code = models.CharField(max_length=10, unique=True)
    title = models.CharField(max_length=100)
    price = models.DecimalField(max_digits=8, decimal_places=2)
    details = models.JSONField(default=dict, blank=True)
    added = models.DateTimeField(auto_now_add=True)
    tags = models.ManyToManyField(Tag)

    class Meta:
        unique_together = [("owner", "title")]

class Profile(models.Model):
    user = models.OneToOneField("auth.User", models.CASCADE)
"""
#: The edits that make the second version of the models.
EDITS = {
    "max_length=20": "max_length=40",
    "max_length=10, unique=True": "max_length=10, db_index=True",
    'ForeignKey("auth.User", models.CASCADE': 'ForeignKey("auth.User", models.CASCADE, null=True, db_column="seller"',
    'unique_together = [("owner", "title")]': """db_table = "shop_article"
        indexes = [models.Index(fields=["-added"], name="newest")]
        constraints = [models.UniqueConstraint(Lower("title"), condition=models.Q(price__gt=0), name="one_title")]""",
    "class Profile(models.Model):": """class Profile(models.Model):
    phone = models.CharField(max_length=20, null=True, unique=True)
    favourite = models.ForeignKey(Item, models.SET_NULL, null=True)
    joined = models.DateTimeField(db_default=Now())""",
}
ADMIN = """
from django.contrib import admin
from shop.models import Item, Tag

admin.site.register(Tag)
admin.site.register(Item, search_fields=["title", "tags__name"], list_filter=["tags", "added"], date_hierarchy="added")
"""
FIRST_ROWS = """
owner = User.objects.create_superuser("adm", password="secret")
Profile.objects.create(user=owner)
Item.objects.create(owner=owner, code="1", title="Lamp", price=5)
"""


def manage(*words):
    subprocess.run([sys.executable, "manage.py", *words], check=True)


def create_project():
    subprocess.run([sys.executable, "-m", "django", "startproject", "site_", "."], check=True)
    url = urlsplit(os.environ["DSN"])
    database = {
        "NAME": url.path[1:],
        "USER": url.username,
        "PASSWORD": url.password,
        "HOST": url.hostname,
        "PORT": url.port,
    }
    with Path("site_/settings.py").open("a") as file:
        print("DATABASES =", {"default": {"ENGINE": "django.db.backends.postgresql"} | database}, file=file)
        print("INSTALLED_APPS += ['shop']\nALLOWED_HOSTS = ['testserver']", file=file)
    Path("shop").mkdir()
    Path("shop/admin.py").write_text(ADMIN)


def migrate(text):
    Path("shop/models.py").write_text(text)
    manage("makemigrations", "shop", "--no-input")
    manage("migrate")


def output_of(*words):
    call_command(*words, stdout=(output := io.StringIO()))
    return output.getvalue()


def is_refused(write):
    try:
        write()
    except IntegrityError:
        return True
    return False


def work(name):
    tag, is_new = Tag.objects.get_or_create(name=name)
    Tag.objects.filter(name=name).update(uses=models.F("uses") + 1)
    lamp.tags.add(tag)
    User.objects.update_or_create(username=name, defaults={"first_name": name})
    both = [User(username=name, last_name="new"), User(username=name * 2, last_name="new")]
    User.objects.bulk_create(both, update_conflicts=True, unique_fields=["username"], update_fields=["last_name"])
    return is_new


create_project()
migrate(MODELS)
manage("shell", "--command", FIRST_ROWS)
changed = MODELS
for old, new in EDITS.items():
    changed = changed.replace(old, new)
migrate(changed)

sys.path.insert(0, ".")
os.environ["DJANGO_SETTINGS_MODULE"] = "site_.settings"
django.setup()
User, Item, Tag = map(apps.get_model, ("auth.User", "shop.Item", "shop.Tag"))
assert "No changes detected" in output_of("makemigrations")
assert "No migrations to apply" in output_of("migrate")
described = output_of("inspectdb", "shop_profile")
assert "OneToOneField('AuthUser'" in described, described
assert "ForeignKey('ShopArticle'" in described, described
keys = connection.introspection.get_constraints(connection.cursor(), "shop_article").values()
assert [(key["columns"], key["foreign_key"]) for key in keys if key["foreign_key"]] == [
    (["seller"], ("auth_user", "id"))
]

lamp = Item.objects.get()
assert is_refused(lambda: User.objects.create_user("adm"))
assert is_refused(lambda: Item.objects.create(title="LAMP", price=1))
assert not is_refused(lambda: Item.objects.create(owner=lamp.owner, code=lamp.code, title="Lamp", price=0))
assert sum(race(work)) == len(NAMES)
assert lamp.tags.filter(uses=WORKERS).count() == len(NAMES)
assert User.objects.filter(last_name="new").count() == 2 * len(NAMES)

browser = Client()
assert browser.post("/admin/login/", {"username": "adm", "password": "secret"}).status_code == 302
form = {"owner": lamp.owner_id, "code": "2", "title": "Desk", "price": "9.50", "details": '{"legs": 4}'}
form["tags"] = [Tag.objects.first().pk]
assert browser.post("/admin/shop/item/add/", form).status_code == 302
assert "one_title" in browser.post("/admin/shop/item/add/", form).text
assert "1 result" in browser.get("/admin/shop/item/?q=desk").text
desk = f"/admin/shop/item/{Item.objects.get(details__legs=4).pk}"
assert browser.post(f"{desk}/change/", form | {"price": "8"}).status_code == 302
assert "Changed Price" in browser.get(f"{desk}/history/").text
for page in ("", "shop/item/?_facets=1", "auth/user/", f"auth/user/{lamp.owner_id}/change/"):
    assert browser.get(f"/admin/{page}").status_code == 200
assert browser.post(f"{desk}/delete/", {"post": "yes"}).status_code == 302

lamp.owner.delete()
assert not Item.objects.exists()
call_command("flush", interactive=False)
call_command("migrate", "shop", "zero")
