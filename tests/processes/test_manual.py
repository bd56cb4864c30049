"""The examples of the manual run as they are written."""

import psycopg
import pytest

from demo.processes import Cluster
from tests.processes.guides import sql_blocks


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("manual"), size=1) as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize("page", ["user-functions", "foreign-tables", "dialects", "vectors", "blobs"])
def test_the_statements_of_a_page_run(node, page):
    statements = [statement for block in sql_blocks(f"{page}.md") for statement in block]
    assert statements
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)
