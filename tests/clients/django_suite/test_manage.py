"""Runs ``manage.py test`` in a new project whose real table has a row, with the user and grants of the guide."""

import psycopg
import pytest

from harness.processes import Cluster
from tests import effort
from tests.clients.django_suite.installation import is_installed, run_django
from tests.processes.guides import sql_blocks

pytestmark = pytest.mark.skipif(not is_installed(), reason="Django's source is not installed: make clients")

SETTINGS = """
INSTALLED_APPS += ["shop"]
DATABASES["default"] = dict(
    ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={port}, NAME="crate", USER="app", PASSWORD="secret"
)
"""
MODELS = """
class Customer(models.Model):
    email = models.EmailField(unique=True)
"""
TESTS = """
from django.test import TransactionTestCase
from shop.models import Customer

class BeginsEmpty:
    def test_first(self):
        self.assertEqual(Customer.objects.count(), 0)
        Customer.objects.create(email="test@example.org")

    test_second = test_first

class RolledBack(BeginsEmpty, TestCase): ...
class Flushed(BeginsEmpty, TransactionTestCase): ...
"""


def test_a_test_run_has_its_own_database(tmp_path):
    project = tmp_path / "project"
    project.mkdir()

    def manage(*arguments):
        done = run_django(["manage.py", *arguments], project)
        assert done.returncode == 0, done.stdout
        return done.stdout

    with (
        Cluster(tmp_path / "cluster", size=effort.choose(short=1, long=3)) as cluster,
        psycopg.connect(cluster.node(1).dsn, autocommit=True) as superuser,
    ):
        for statement in sql_blocks("guides/django.md")[0]:
            superuser.execute(statement)
        run_django(["-m", "django", "startproject", "config", "."], project)
        manage("startapp", "shop")
        settings = SETTINGS.format(port=cluster.node(0).psql_port)
        for name, text in {"config/settings.py": settings, "shop/models.py": MODELS, "shop/tests.py": TESTS}.items():
            with (project / name).open("a") as file:
                file.write(text)
        manage("makemigrations", "shop")
        manage("migrate", "shop")
        superuser.execute("INSERT INTO public.shop_customer (email) VALUES ('real@example.org')")

        assert "Ran 4 tests" in manage("test", "--keepdb")
        assert "No migrations to apply" in manage("test", "--keepdb", "--verbosity", "2")
        assert "Destroying old test database" in manage("test", "--noinput")

        assert superuser.execute("SELECT datname FROM pg_database").fetchall() == [("crate",)]
        assert superuser.execute("SELECT * FROM pg_tables WHERE schemaname = 'test_crate'").fetchall() == []
        assert superuser.execute("SELECT email FROM public.shop_customer").fetchall() == [("real@example.org",)]
        cluster.discard()
