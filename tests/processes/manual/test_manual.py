"""The examples of the manual run as they are written."""

import re

import psycopg
import pytest

from cratepy.model.settings.node_settings import load_config
from harness.processes import Cluster
from tests.processes.guides import sql_blocks
from tests.reference.pages import DIRECTORY


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("manual"), size=1) as cluster:
        yield cluster.nodes[0]


@pytest.mark.parametrize(
    "page",
    [
        "operations/troubleshooting",
        pytest.param("guides/user-functions", marks=pytest.mark.linux),
        "guides/foreign-tables",
        "guides/dialects",
        "guides/blobs",
        "guides/log-shippers",
    ],
)
def test_the_statements_of_a_page_run(node, page):
    statements = [statement for block in sql_blocks(f"{page}.md") for statement in block]
    assert statements
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


def test_documentation_links_are_not_broken():
    docs, broken = DIRECTORY.parent, []
    for page in (*docs.parent.glob("*.md"), *docs.rglob("*.md")):
        for path, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", page.read_text()):
            target = page.parent / path if path else page
            titles = re.findall(r"^#+ (.*)", target.read_text(), re.MULTILINE) if anchor and target.exists() else ()
            if not target.exists() or anchor not in (
                "",
                *(re.sub(r"[^\w -]", "", one.lower()).replace(" ", "-") for one in titles),
            ):
                broken.append(f"{page.name}: {path}#{anchor}")
    assert not broken


def test_the_shipped_settings_are_valid():
    config = load_config(
        file=DIRECTORY.parents[1] / "deploy/crate.yml", environment={"HOSTNAME": "node2", "CLUSTER_SECRET": "x"}
    )
    assert config.node_name in config.cluster_initial_master_nodes
