"""An editor publishes, moves and deletes pages in Wagtail's admin, and they are found by its PostgreSQL search."""

import os
import sys
from pathlib import Path
from urllib.parse import urlsplit

from driving import DATABASE_URL, main, run

DATABASE = urlsplit(DATABASE_URL)
SETTINGS = f"""
from .dev import *
INSTALLED_APPS += ["django.contrib.postgres"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", "ATOMIC_REQUESTS": True,
    "HOST": "{DATABASE.hostname}", "PORT": {DATABASE.port}, "NAME": "{DATABASE.path[1:]}",
    "USER": "{DATABASE.username}", "PASSWORD": "{DATABASE.password}"}}}}
WAGTAILSEARCH_BACKENDS["default"]["SEARCH_CONFIG"] = "english"
WAGTAIL_ENABLE_UPDATE_CHECK = False
WAGTAIL_GRAVATAR_PROVIDER_URL = None
"""
MODEL = """
from wagtail.search import index

class Article(Page):
    body = models.TextField()
    content_panels = Page.content_panels + ["body"]
    search_fields = Page.search_fields + [index.SearchField("body")]
"""
ARTICLES = {
    "Baking bread": "Sourdough needs flour, water and salt. The bread is baked in a very hot oven.",
    "Rye": "Rye flour makes a dense bread that keeps for weeks, and bakers mix it with wheat.",
    "Ovens of the world": "A tandoor is an oven of clay. Flat breads stick to its walls while they are baking.",
    "Running a café": "The café's owner runs between the tables, and serves coffee with cakes from 7:30.",
    "Salt": "Sea salt is harvested from ponds of salty water. Write to salt@example.com for a sample.",
    "Water mills": "Mills ground wheat into flour for centuries, wherever running water turned a wheel.",
    "Cakes": "A cake is baked from flour, eggs, butter and sugar, in an oven that is not too hot.",
    "Old news": "This page about bread is out of date.",
}
QUERIES = ("bread", "baking", "flour water", '"hot oven"', "run", "café", "salt@example.com", "the", "pizza")
ADMIN_PAGES = ("", "pages/3/", "pages/search/?q=bre", "reports/site-history/", "reports/aging-pages/", "users/")
os.environ["DJANGO_SETTINGS_MODULE"] = "bakery.settings.postgres"


def migrate():
    if not Path("manage.py").exists():
        run("wagtail", "start", "bakery", ".")
        with Path("home/models.py").open("a") as models:
            models.write(MODEL)
        Path("bakery/settings/postgres.py").write_text(SETTINGS)
        run("python", "manage.py", "makemigrations", "home")
    run("python", "manage.py", "migrate")


def edit(client):
    from wagtail.models import Page

    def post(path, **form):
        reply = client.post(f"/admin/pages/{path}/", form)
        assert reply.status_code == 302, reply.content

    home = Page.objects.get(slug="home")
    for number, (title, body) in enumerate(ARTICLES.items()):
        if not Page.objects.filter(title=title).exists():
            form = {"title": title, "slug": f"article-{number}", "body": body, "action-publish": "1"}
            post(f"add/home/article/{home.id}", **form)
    ids = dict(Page.objects.values_list("title", "id"))
    post(f"{ids['Rye']}/move/{ids['Baking bread']}/confirm")
    post(f"{ids['Cakes']}/edit", title="Cakes", slug="cakes", body="No bread, but a tart.", **{"action-publish": "1"})
    post(f"{ids['Water mills']}/unpublish")
    post(f"{ids['Old news']}/delete")


def search():
    from home.models import Article
    from wagtail.search.utils import parse_query_string

    found = {}
    for text in QUERIES:
        _, query = parse_query_string(text, operator="or")
        ranked = Article.objects.search(query).annotate_score("score")
        found[text] = [(page.title, round(page.score, 4)) for page in ranked]
    found["prefix"] = sorted(page.title for page in Article.objects.live().autocomplete("ba"))
    return found


def work():
    import django

    sys.path.insert(0, ".")
    django.setup()
    from django.contrib.auth.models import User
    from django.core.management import call_command
    from django.test import Client
    from wagtail.models import Page, PageLogEntry

    call_command("update_index")  # A page is indexed after its commit, so a fault can come in between.
    client = Client()
    client.force_login(User.objects.get_or_create(username="editor", is_superuser=True)[0])
    edit(client)
    assert not any(Page.find_problems())
    for path in ADMIN_PAGES:
        assert client.get(f"/admin/{path}").status_code == 200, path
    assert b"Ovens of the world" in client.get("/search/?query=tandoor").content
    results = {
        "tree": list(Page.objects.values_list("path", "numchild", "url_path", "live")),
        "history": list(PageLogEntry.objects.order_by("timestamp").values_list("label", "action")),
        "search": search(),
    }
    call_command("update_index")
    return {**results, "search in a new index": search()}


main(migrate, work)
