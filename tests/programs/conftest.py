import psycopg
import pytest

from harness.processes import Cluster
from tests import effort
from tests.programs.comparison import NODE_SETTINGS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """One node that trusts all users, or three in the long form."""
    size = effort.choose(short=1, long=3)
    with Cluster(tmp_path_factory.mktemp("programs"), size=size, settings=NODE_SETTINGS) as running:
        yield running
        running.discard()


@pytest.fixture
def connect(cluster):
    """Yield a function that opens sessions for the test. Each session collects its warnings in ``warnings``."""
    opened = []

    def open_session(**options):
        connection = psycopg.connect(cluster.node(0).dsn, autocommit=True, **options)
        connection.warnings = []
        connection.add_notice_handler(
            lambda notice: notice.severity == "WARNING" and connection.warnings.append(notice.message_primary)
        )
        opened.append(connection)
        return connection

    yield open_session
    for connection in opened:
        connection.close()
