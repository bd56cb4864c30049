"""Runs the tools that were written for CrateDB itself against three nodes.

Each has an environment of its own, because they need different versions of CrateDB's driver.
"""

import json
import os
import subprocess

import pytest

from harness.processes import Cluster
from tests.clients.conftest import HERE, INSTALLED, output_of

DJANGO, MELTANO = (INSTALLED.parent / f"cratedb-{name}" for name in ("django", "meltano"))
COLUMNS = {
    "id": {"type": "integer"},
    "name": {"type": ["string", "null"]},
    "seen": {"type": "string", "format": "date-time"},
    "tags": {"type": "array", "items": {"type": "string"}},
    "address": {"type": "object"},
}

pytestmark = pytest.mark.skipif(
    not all((tool / ".installed").exists() for tool in (DJANGO, MELTANO)),
    reason="CrateDB's tools are not installed: make clients",
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cratedb_tools")) as cluster:
        yield cluster.nodes[0]


def test_cratedb_django_migrates_writes_and_reads(node):
    output_of([DJANGO / "bin/python", HERE / "cratedb_tools/with_django.py"], node)


def test_meltanos_target_loads_a_stream_and_then_its_changes(node, tmp_path):
    """Only the target runs, which has no telemetry. The variables would switch off that of Meltano itself."""
    node.sql("CREATE USER loader WITH (password = 'secret')")
    node.sql("GRANT DQL, DML, DDL TO loader")
    config = tmp_path / "config.json"
    url = f"crate://loader:secret@127.0.0.1:{node.http_port}"
    config.write_text(json.dumps({"sqlalchemy_url": url, "default_target_schema": "melty"}))
    given = {"MELTANO_CRATEDB_STRATEGY_DIRECT": "false", "MELTANO_SEND_ANONYMOUS_USAGE_STATS": "false"}

    def load(columns, *records):
        messages = [{"type": "SCHEMA", "schema": {"type": "object", "properties": columns}, "key_properties": ["id"]}]
        messages += [{"type": "RECORD", "record": record} for record in records]
        return subprocess.run(
            [MELTANO / "bin/target-cratedb", "--config", config],
            input="".join(json.dumps(message | {"stream": "people"}) + "\n" for message in messages),
            env=os.environ | given | {"DO_NOT_TRACK": "1"},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
        )

    first = {"id": 1, "name": "O'Neil", "seen": "2024-03-04T05:06:07Z", "tags": ["a"], "address": {"zip": "6850"}}
    assert "Unable to inquire CrateDB version" in load(COLUMNS, first).stderr
    node.sql("ALTER USER loader SET (version_style = 'cratedb')")
    done = load(COLUMNS, first, {"id": 2, "name": "old"})
    assert done.returncode == 0, done.stderr
    done = load(COLUMNS | {"is_new": {"type": "boolean"}}, {"id": 2, "name": "new"}, {"id": 3, "is_new": True})
    assert done.returncode == 0, done.stderr
    assert node.sql("SELECT id, name, seen, tags, address['zip'], is_new FROM melty.people ORDER BY id")["rows"] == [
        [1, "O'Neil", 1709528767000, ["a"], "6850", None],
        [2, "new", None, None, None, None],
        [3, None, None, None, None, True],
    ]
