"""Runs the applications in ``frameworks`` against PostgreSQL and against three nodes. They make their own assertions.

Their user is prepared by the statements of the manual, and no application has a setting for cratepy.
"""

import os
import re
import subprocess

import psycopg
import pytest

from harness.postgres import is_postgres_installed, postgres_server
from tests.clients.conftest import HERE, INSTALLED
from tests.processes.guides import sql_blocks

PROGRAMS = HERE / "frameworks"
COMMANDS = {
    **{name: ["python", PROGRAMS / f"with_{name}.py"] for name in ("django", "sqlalchemy", "dlt")},
    **{name: ["node", PROGRAMS / f"with_{name}.js"] for name in ("drizzle", "typeorm", "sequelize")},
    "gorm": [INSTALLED.parent / "gorm"],
}

pytestmark = pytest.mark.skipif(not COMMANDS["gorm"][0].exists(), reason="GORM is not installed: make clients")


@pytest.fixture(scope="module")
def postgres():
    if not is_postgres_installed():
        pytest.skip("needs PostgreSQL: apt-get install postgresql")
    with postgres_server() as server:
        yield server


@pytest.fixture
def superuser(node):
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        yield connection
        connection.execute("DROP SCHEMA IF EXISTS public, drizzle, blog, blog_staging CASCADE; DROP USER app")


def run(command, directory, port=0, database="crate"):
    given = {
        "DSN": f"postgresql://app:secret@127.0.0.1:{port}/{database}",
        "PATH": f"{INSTALLED / 'bin'}:{os.environ['PATH']}",
        "NODE_PATH": str(INSTALLED / "node_modules"),
        "DO_NOT_TRACK": "1",
        "RUNTIME__DLTHUB_TELEMETRY": "false",
        "DLT_DATA_DIR": str(directory),
        "TZ": "UTC",
    }
    done = subprocess.run(command, cwd=directory, env=os.environ | given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("name", COMMANDS)
def test_the_application_runs_on_postgresql(postgres, tmp_path, name):
    with psycopg.connect(postgres.dsn, autocommit=True) as connection:
        connection.execute("DO 'BEGIN CREATE USER app; EXCEPTION WHEN duplicate_object THEN NULL; END'")
        connection.execute(f"CREATE DATABASE {name} OWNER app")
    run(COMMANDS[name], tmp_path, postgres.port, name)


@pytest.mark.parametrize("name", COMMANDS)
def test_the_application_runs_on_cratepy(node, superuser, tmp_path, name):
    for statement in sql_blocks("guides/frameworks.md")[0]:
        superuser.execute(statement)
    if schemas := {"drizzle": "drizzle", "dlt": "blog, blog_staging"}.get(name):
        superuser.execute(f"GRANT ALL ON SCHEMA {schemas} TO app; GRANT DDL TO app")
    run(COMMANDS[name], tmp_path, node.psql_port)


def test_the_django_guide_works_as_it_is_written(node, superuser, tmp_path):
    """A block of Python is appended to the file that its comment names, or else run in Django's shell."""
    page, printed = (HERE.parents[1] / "docs/guides/django.md").read_text(), ""
    for language, text in re.findall(r"```(\w+)\n(.*?)```", page.replace("5432", str(node.psql_port)), re.DOTALL):
        if language == "sql":
            cursor = superuser.execute(text)
            printed = "\n".join(" | ".join(map(str, row)) for row in cursor) if cursor.description else ""
        elif language == "console":
            printed = run(["sh", "-ec", text.replace("$ ", "")], tmp_path)
        elif language == "text":
            assert re.search(".*".join(re.escape(part.strip()) for part in text.split("…")), printed, re.DOTALL), (
                printed
            )
        elif named := re.match(r" *# .*?(\S+\.py)\n", text):
            with (tmp_path / named[1]).open("a") as file:
                file.write(text)
        else:
            printed = run(["python", "manage.py", "shell", "--command", text], tmp_path)
