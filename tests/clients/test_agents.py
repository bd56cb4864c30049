"""InfluxDB's clients, pyarrow and Polars write into three nodes while the master is killed."""

import contextlib
import subprocess

import pytest

from harness.processes import Cluster
from tests.clients.conftest import HERE, INSTALLED
from tests.clients.drivers.send_batches import ROWS, TEXT
from tests.processes.waiting import wait_for, wait_until_green

SENDERS = ("influxdb_client", "influxdb3", "pyarrow", "polars")


def test_no_acknowledged_row_is_missing_or_repeated_after_a_kill(tmp_path):
    if not (INSTALLED / ".installed").exists():
        pytest.skip("the clients are not installed: make clients")
    with Cluster(tmp_path) as cluster, contextlib.ExitStack() as stack:
        victim, stop_file = cluster.master(), tmp_path / "stop"
        survivor = next(node for node in cluster.nodes if node is not victim)
        survivor.sql("CREATE USER agent WITH (password = 'secret')")
        survivor.sql("GRANT DDL, DML ON SCHEMA agents TO agent")
        for table in ("pyarrow", "polars"):
            survivor.sql(f"CREATE TABLE agents.{table} (n BIGINT PRIMARY KEY) WITH (column_policy = 'dynamic')")
        command = [INSTALLED / "bin/python", HERE / "drivers/send_batches.py"]
        urls = [node.url for node in cluster.nodes]
        senders = [
            stack.enter_context(subprocess.Popen([*command, name, stop_file, *urls], stdout=subprocess.PIPE))
            for name in SENDERS
        ]
        stack.callback(stop_file.touch)

        def count_rows(name):
            survivor.sql(f"REFRESH TABLE agents.{name}")
            return survivor.sql(f"SELECT count(*) FROM agents.{name}")["rows"][0][0]

        for sender in senders:
            assert any(int(line) >= 3 for line in sender.stdout)
        wait_until_green(survivor)
        victim.kill()
        wait_for(survivor, "SELECT count(*) FROM sys.nodes", [[2]])
        wait_for(survivor, "SELECT count(*) FROM sys.health WHERE health = 'RED'", [[0]])
        # Earlier acknowledgements are still in the pipes, so read on until later batches have been acknowledged.
        wanted = {name: count_rows(name) // ROWS + 3 for name in SENDERS}
        for name, sender in zip(SENDERS, senders, strict=True):
            assert any(int(line) >= wanted[name] for line in sender.stdout)
        stop_file.touch()
        for name, sender in zip(SENDERS, senders, strict=True):
            last = max([wanted[name], *map(int, sender.stdout)])
            assert sender.wait() == 0
            assert count_rows(name) == (last + 1) * ROWS
            rows = survivor.sql(f"SELECT n, tags, half, text FROM agents.{name} ORDER BY n")["rows"]
            assert rows == [[n, {"host name": f"h,{n % 7}"}, n / 2, TEXT.format(n)] for n in range(len(rows))]
            if name.startswith("influx"):
                wrong = "time != 0::timestamptz(6) + n * INTERVAL '1 microsecond'"
                assert survivor.sql(f"SELECT count(*) FROM agents.{name} WHERE {wrong}")["rows"] == [[0]]
