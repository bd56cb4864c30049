"""Tests a node from ``pip install .``, which lacks the packages that the other tests' nodes find by accident."""

from __future__ import annotations

import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from harness.environments import InstallFailed
from harness.installs import InstalledCluster, InstalledNode
from tests.processes.web import request

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]

IMPORT_ALL = """
import importlib, pkgutil, cratepy
print(cratepy.__file__)
for module in pkgutil.walk_packages(cratepy.__path__, "cratepy."):
    try:
        importlib.import_module(module.name)
    except ModuleNotFoundError as error:
        print(error.name)
"""
#: What the extras install, and what a program that uses the fixtures has.
OPTIONAL = {"botocore", "opentelemetry.exporter", "opentelemetry.sdk", "pytest", "quickjs", "requests"}
#: A few modules may each look once for the same optional one.
SEARCHES_MAX = 3
QUERIES = {
    "SELECT max(v) FROM m WHERE tags['host'] = 'h1' AND ts < '2026-01-01T00:01:00Z' AND v IN (1, 11, 12)": 11,
    "SELECT count(*) FROM m WHERE tags['host'] = 'h1' AND ts >= '2026-01-01T00:10:00Z'": 4_940,
    "SELECT count(*) FROM (SELECT date_trunc('hour', ts), tags['host'], max(v) FROM m GROUP BY 1, 2) g": 140,
    "SELECT v FROM m WHERE tags['host'] IN ('h1', 'h2') ORDER BY ts DESC LIMIT 1": 49_992,
    "SELECT count(*) FROM m a JOIN m b ON a.ts = b.ts WHERE a.v < 10 AND length(b.note) > 2": 10,
    "SELECT count(*) FROM m WHERE MATCH(note, 'n3') AND extract(hour FROM ts AT TIME ZONE 'Europe/Berlin') = 1": 514,
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InstalledNode]:
    """A node that logs every search for a module, whether that succeeds or not."""
    try:
        cluster = InstalledCluster(tmp_path_factory.mktemp("installed"), size=1)
    except InstallFailed as error:
        if re.search("NewConnectionError|NameResolutionError|ConnectTimeoutError|ProxyError", str(error)):
            pytest.skip("needs a connection to a package index")
        raise
    (node,) = cluster.nodes
    node.prefix = ("env", "PYTHONPROFILEIMPORTTIME=1")
    with cluster:
        yield node


def test_every_module_finds_its_dependencies(node: InstalledNode) -> None:
    command = [*node.build_interpreter_command(), "-c", IMPORT_ALL]
    package, *missing = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert Path(package).is_relative_to(node.python.parents[1])
    assert set(missing) <= OPTIONAL


def test_a_node_serves_clients_and_does_not_keep_searching_for_a_module(node: InstalledNode, tmp_path: Path) -> None:
    """pyarrow, for example, searches the whole path for a missing dateutil whenever it infers the type of a value."""
    at_start = count_searches(node)
    node.sql("CREATE TABLE m (ts TIMESTAMPTZ, tags OBJECT, v BIGINT, note TEXT INDEX USING FULLTEXT)")
    node.sql(
        "INSERT INTO m SELECT 1767225600000 + n * 1000::BIGINT, {host = 'h' || n % 10}, n, 'a n' || n % 7 "
        "FROM generate_series(0, 49999) g(n)"
    )
    node.sql("REFRESH TABLE m")
    for turn in range(SEARCHES_MAX + 1):
        use(node, tmp_path / str(turn))
    assert "pyarrow" in at_start
    assert {name: count for name, count in (count_searches(node) - at_start).items() if count > SEARCHES_MAX} == {}


def use(node: InstalledNode, directory: Path) -> None:
    """Write and read in the usual ways, and check the answers."""
    assert [request(node, "GET", path)[0] for path in ("/_console/console.js", "/metrics")] == [200, 200]
    assert request(node, "POST", "/write?db=agents", b"cpu,host=a usage=0.5,cores=2i\n")[0] == 204
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for sql, answer in QUERIES.items():
            assert node.sql(sql)["rows"] == [[answer]], sql
            assert connection.execute(sql).fetchall() == [(answer,)], sql
    directory.mkdir()
    node.sql(f"COPY m WHERE v < 100 TO DIRECTORY '{directory}' WITH (format = 'parquet')")
    assert node.sql(f"SELECT count(ts) FROM read_file('{directory}/*.parquet')")["rows"] == [[100]]


def count_searches(node: InstalledNode) -> Counter[str]:
    return Counter(re.findall(r"^import time: +\d+ \| +\d+ \| +(\S+)$", node.log.read_text(), re.MULTILINE))
