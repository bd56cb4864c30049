import glob
import uuid

import psycopg
import pytest

from cratepy.server.cli import main
from harness.postgres import postgres_server
from harness.processes import Cluster
from tests import effort


@pytest.fixture(scope="package")
def cluster(tmp_path_factory):
    """One node, or three in the long form."""
    directory = tmp_path_factory.mktemp("postgres")
    with Cluster(directory, size=effort.choose(short=1, long=3), settings=(f"path.repo={directory}",)) as running:
        yield running
        running.discard()


@pytest.fixture
def connect(cluster):
    """Yield a function that opens sessions for the test. Each session collects its notices and warnings in ``told``."""
    opened = []

    def open_session(node=0, **options):
        connection = psycopg.connect(cluster.node(node).dsn, autocommit=True, **options)
        connection.told = []
        connection.add_notice_handler(lambda notice: connection.told.append(notice.message_primary))
        opened.append(connection)
        return connection

    yield open_session
    for connection in opened:
        connection.close()


@pytest.fixture(scope="package")
def shared_postgres():
    if not glob.glob("/usr/lib/postgresql/*/bin/initdb"):
        pytest.skip("needs PostgreSQL: apt-get install postgresql")
    with postgres_server() as server:
        yield server


@pytest.fixture
def postgres_database(shared_postgres):
    """Yield a session in a new database of a real PostgreSQL."""
    name = f"test_{uuid.uuid4().hex}"
    with psycopg.connect(shared_postgres.dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'")
    with psycopg.connect(shared_postgres.dsn, dbname=name, autocommit=True) as connection:
        yield connection


@pytest.fixture
def import_postgres(cluster, postgres_database):
    """Return a function that imports ``postgres_database`` with some options, and returns the exit status."""
    source = f"postgresql://postgres:hush@127.0.0.1:{postgres_database.info.port}/{postgres_database.info.dbname}"
    return lambda *options: main(["import-postgres", source, f"--url=127.0.0.1:{cluster.nodes[0].http_port}", *options])
