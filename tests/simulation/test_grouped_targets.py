"""Tests that series which are grouped by target need few nodes, and give the same answers as series that are spread."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import product
from typing import Any
from unittest import mock
from urllib.parse import urlencode

import psutil
import pytest
import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.series_placement import find_series_placement
from cratepy.storage.head.series_head import SeriesHead
from harness import prometheus
from tests.named_limits import limits
from tests.processes.guides import sql_blocks
from tests.simulation import test_repeated_requests as logs
from tests.simulation.database.cluster import REPOSITORY_PATH, Cluster
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.database.steps.retention import RESUME_RETENTION, wait_for_round
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.nodes.scenarios import wait_all_started
from tests.simulation.nodes.world import FIRST_WALL_MS
from tests.simulation.test_repeated_requests import WAIT, run

_GROUP = "SET GLOBAL ingest.grouped_targets = '*, !*:8080'"
_LARGE = "state:8080"
_FORM = {"Content-Type": "application/x-www-form-urlencoded"}
_MIDNIGHT_MS = FIRST_WALL_MS // DAY_MS * DAY_MS


def encode_scrape(targets: Iterable[str], series: int, time_ms: int) -> bytes:
    return prometheus.compress(
        b"".join(
            prometheus.encode_series(
                {"__name__": f"cpu_{number % 2}", "instance": target, "n": str(number // 2)},
                [(time_ms, float(number + len(target) + time_ms // 1000 % 1000))],
            )
            for target in targets
            for number in range(series)
        )
    )


async def write(client: Cluster | HttpClient, body: bytes, schema: str = "prometheus") -> None:
    await client.post(f"/api/v1/write?schema={schema}", body, prometheus.HEADERS)


async def ask(client: Cluster | HttpClient, query: str, schema: str = "prometheus") -> list[Any]:
    """Return the series of a panel that reaches across midnight, and so across two partitions."""
    form = {"query": query, "start": _MIDNIGHT_MS // 1000 - 30, "end": _MIDNIGHT_MS // 1000 + 60, "step": 15}
    reply = await client.post(f"/schemas/{schema}/api/v1/query_range", urlencode(form).encode(), _FORM)
    return sorted(json.loads(reply)["data"]["result"], key=lambda series: sorted(series["metric"].items()))


@contextmanager
def watch_messages() -> Iterator[list[str]]:
    """Yield a list that gets the receiving node of each request that carries rows or asks for them."""
    nodes: list[str] = []

    def watch(name: str) -> Any:
        inner = getattr(Transport, name)

        def send(transport: Transport, node: str, action: str, request: Any, **options: Any) -> Any:
            reply = inner(transport, node, action, request, **options)
            has_rows = action.startswith(("job/", "shard/write")) or getattr(request, "frame", None) is not None
            if has_rows and reply is not None:  # Without a connection, ``request_nowait`` sends nothing.
                nodes.append(node)
            return reply

        return mock.patch.object(Transport, name, send)

    with watch("request"), watch("request_nowait"):
        yield nodes


@pytest.mark.parametrize("nodes", [3, pytest.param(30, marks=pytest.mark.long)])
def test_small_requests_need_the_same_messages_in_a_cluster_of_any_size(nodes: int) -> None:
    targets = [f"host{number}:9100" for number in range(12 * nodes)]

    async def script(cluster: Cluster) -> None:
        await cluster.sql(f"SET GLOBAL ingest.number_of_shards = {nodes}, ingest.number_of_replicas = 1")
        await cluster.sql("SET GLOBAL ingest.grouped_targets = '*:9100'")
        await cluster.sql(
            "CREATE TABLE telegraf.disk (time TIMESTAMPTZ(6), host TEXT, path TEXT, used DOUBLE PRECISION,"
            f" PRIMARY KEY (host, path, time)) CLUSTERED BY (host) INTO {nodes} SHARDS WITH (number_of_replicas = 1)"
        )
        await write(cluster, encode_scrape(targets, 8, _MIDNIGHT_MS))
        await write(cluster, encode_scrape([_LARGE], 8 * len(targets), _MIDNIGHT_MS))
        await logs.send(cluster, logs.encode([(logs.FINE_NS, "first")]))
        version = 0
        while version != cluster.state.version:  # A shard that the balancer moves has a third copy to write to.
            version = cluster.state.version
            await trio.sleep(5)
        await wait_all_started(cluster.world)
        await cluster.sql("REFRESH TABLE prometheus.samples")
        # The target with half of all series is spread, although nobody has named it.
        sizes = await cluster.sql("""SELECT num_docs FROM sys.shards WHERE table_name = 'samples' AND "primary" """)
        assert sum(size for (size,) in sizes) == 16 * len(targets)
        assert max(sizes)[0] < 1.5 * 16 * len(targets) / nodes
        counts = []
        for process in cluster.processes[:3]:
            with closing((client := HttpClient(process, "crate")).connection):
                counts.append(await count(client, targets[0], _MIDNIGHT_MS + 10_000 * len(counts)))
                assert await count_for_telegraf(cluster, client, process.name) in product((0, 1), (1, 2))
        panels, scrapes, lines = zip(*counts, strict=True)
        with watch_messages() as asked:
            assert await ask(cluster, f'sum(cpu_0{{instance="{_LARGE}"}})')
        assert len(set(asked)) >= nodes // 3
        # A panel asks one copy. A request goes to one primary, and from there to its replica.
        assert (max(panels), max(scrapes), max(lines)) == (1, 2, 2)
        assert nodes > 3 or min(panels) == 0

    async def count(client: HttpClient, target: str, start_ms: int) -> tuple[int, int, int]:
        panel = f'sum(cpu_0{{instance="{target}"}} - cpu_1{{instance="{target}"}})'
        for step in (1, 2, 3):  # The last round counts, in which the nodes know the series and the query.
            with watch_messages() as written:
                await write(client, encode_scrape([target], 100, start_ms + 1000 * step))
            with watch_messages() as asked:
                assert await ask(client, panel)
        log_messages = []
        for request in range(4):  # A single request may happen to have its primary on the node that takes it.
            lines = [(logs.FINE_NS + n, f"{start_ms} {request}") for n in range(50)]
            with watch_messages() as logged:
                await client.post("/v1/logs", logs.encode(lines), logs.JSON)
            log_messages.append(len(logged))
        return len(asked), len(written), max(log_messages)

    async def count_for_telegraf(cluster: Cluster, client: HttpClient, host: str) -> tuple[int, int]:
        lines = "".join(f"disk,host={host},path=/{n} used={n}.5 {_MIDNIGHT_MS}000000\n" for n in range(40))
        with watch_messages() as written:
            await client.post("/api/v2/write?bucket=telegraf", lines.encode(), {})
        await cluster.sql("REFRESH TABLE telegraf.disk")
        for _ in range(3):
            with watch_messages() as asked:
                assert len(await ask(client, f'disk_used{{host="{host}"}}', "telegraf")) == 40
        return len(asked), len(written)

    run(script, nodes=nodes)


@pytest.mark.parametrize("nodes", [pytest.param(1, marks=pytest.mark.long), 3])
def test_a_grouped_table_answers_like_one_shard_however_its_rows_came(nodes: int) -> None:
    targets = ["a:9100", 'b "é\\', "5", _LARGE, ""]
    columns = "time, metric, labels, series_id, value"

    async def change_both(cluster: Cluster, statement: str) -> None:
        counts = []
        for table in ("plain.samples", "grouped.samples"):
            await cluster.sql(f"REFRESH TABLE {table}")
            counts.append((await cluster.ask(statement.replace("@", table)))["rowcount"])
        assert counts[0] == counts[1], statement

    async def compare(cluster: Cluster, schema: str = "grouped") -> None:
        await cluster.wait_until_settled()
        await cluster.sql(f"REFRESH TABLE plain.samples, {schema}.samples")
        assert find_series_placement(cluster.state.table(RelationName(schema, "samples")).definition)
        selectors = [f"instance={json.dumps(target)}" for target in targets] + ['instance=~"a:9100|5"', 'n="1"']
        for query in (f"sum_over_time(cpu_0{{{selector}}}[1m])" for selector in selectors):
            assert await ask(cluster, query, schema) == await ask(cluster, query, "plain") != [], query
        for condition in ("= '5'", f"IN ('a:9100', '{_LARGE}')", "= 'a:9100' OR series_id = 8", "IS NULL"):
            query = f"SELECT {columns} FROM @.samples WHERE labels['instance'] {condition} ORDER BY series_id, time"
            assert await cluster.sql(query.replace("@", schema)) == await cluster.sql(query.replace("@", "plain")) != []

    async def scrape(cluster: Cluster, schema: str) -> None:
        # Each request repeats some samples of the one before, which has taken another path because of its size.
        for time_ms in (_MIDNIGHT_MS - 15_000, _MIDNIGHT_MS):
            for series in (2, 20, 1):
                await write(cluster, encode_scrape(targets, series, time_ms), schema)

    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 1")
        await scrape(cluster, "plain")
        await cluster.sql(f"{_GROUP}, ingest.number_of_shards = 3")
        await scrape(cluster, "plain")
        with mock.patch.object(SeriesHead, "append", autospec=True, side_effect=SeriesHead.append) as append:
            await scrape(cluster, "grouped")
        assert append.called
        await compare(cluster)

        insert = f"INSERT INTO @ ({columns})"
        await change_both(cluster, f"{insert} SELECT {columns} FROM @ ON CONFLICT DO NOTHING")
        await change_both(cluster, f"{insert} SELECT time + INTERVAL '1 second', metric, labels, series_id, 1 FROM @")
        for series_id, labels in enumerate(["{instance='a:9100'}", "{instance='5'}", "NULL"], 7):
            await change_both(cluster, f"{insert} VALUES ({_MIDNIGHT_MS}, 'cpu_0', {labels}, {series_id}, 2)")
        await change_both(cluster, "UPDATE @ SET labels['dc'] = 'x' WHERE series_id = 7")
        await change_both(cluster, "UPDATE @ SET series_id = 70 WHERE series_id = 7")
        await change_both(cluster, "UPDATE @ SET value = 3 WHERE labels['instance'] = '5'")
        with pytest.raises(Refused, match="generated column"):
            await cluster.sql("UPDATE grouped.samples SET series_id = 90 WHERE series_id = 9")
        for assignment in ("labels['instance'] = 'c'", "labels = {n='0'}", "placement = 1"):
            with pytest.raises(Refused, match="generated column"):
                await cluster.sql(f"UPDATE grouped.samples SET {assignment} WHERE series_id = 70")
        await cluster.sql(
            f"ALTER TABLE grouped.samples PARTITION (time_partition = {_MIDNIGHT_MS}) SET (number_of_shards = 6)"
        )
        await cluster.sql("OPTIMIZE TABLE grouped.samples")
        await scrape(cluster, "grouped")
        await compare(cluster)

        await cluster.sql(f"CREATE REPOSITORY backups TYPE fs WITH (location = '{REPOSITORY_PATH}')")
        await cluster.sql(f"CREATE SNAPSHOT backups.one TABLE grouped.samples {WAIT}")
        await cluster.sql("DROP TABLE grouped.samples")
        await cluster.sql(f"RESTORE SNAPSHOT backups.one ALL {WAIT}")
        await scrape(cluster, "grouped")
        await change_both(cluster, "DELETE FROM @ WHERE labels['instance'] = 'a:9100' AND labels['n'] = '2'")
        await compare(cluster)

        # The rows of a table that is not grouped can be copied into one that is.
        [[create]] = await cluster.sql("SHOW CREATE TABLE grouped.samples")
        await cluster.sql(create.replace('"grouped"', "copied"))
        await cluster.sql(f"INSERT INTO copied.samples ({columns}) SELECT {columns} FROM plain.samples")
        await compare(cluster, "copied")
        # A number becomes the text that places its row.
        await cluster.sql(
            f"INSERT INTO copied.samples ({columns}) SELECT 0, 'm', {{instance=n}}, n, 0 FROM generate_series(1, 4) n"
        )
        await cluster.sql("REFRESH TABLE copied.samples")
        for n in range(1, 5):
            assert await cluster.sql(f"SELECT series_id FROM copied.samples WHERE labels['instance'] = '{n}'") == [[n]]

    run(script, nodes=nodes)


def test_the_manual_groups_a_table_under_writes_and_keeps_its_history_which_a_drop_warns_of() -> None:
    (recipe,) = (block for block in sql_blocks("reference/agent-tables.md") if "regrouped" in block[0])
    rollup = "SELECT date_trunc('day', time) AS day, labels['n'] AS n, count(*) AS samples FROM prometheus.samples"

    async def count(cluster: Cluster) -> list[int]:
        await wait_for_round(cluster)
        await cluster.sql("REFRESH TABLE prometheus.samples")
        [[stored]] = await cluster.sql("SELECT count(*) FROM prometheus.samples", user="reader")
        [[rolled_up]] = await cluster.sql("SELECT sum(samples) FROM daily")
        return [stored, int(rolled_up)]

    async def script(cluster: Cluster) -> None:
        for age in (40, 20):
            await write(cluster, encode_scrape(["a:9100"], 4, _MIDNIGHT_MS - age * DAY_MS))
        await cluster.sql("CREATE USER reader")
        await cluster.sql("GRANT DQL ON TABLE prometheus.samples TO reader")
        await cluster.sql(f"CREATE MATERIALIZED VIEW daily AS {rollup} GROUP BY 1, 2")
        await cluster.sql(recipe[-1])
        await cluster.sql(RESUME_RETENTION)
        await cluster.wait_until(
            lambda: any(done.partitions_dropped for done in cluster.state.retention.values()), "nothing expires"
        )
        assert await count(cluster) == [4, 8]
        for step, statement in enumerate(recipe):
            await cluster.sql(statement)
            await write(cluster, encode_scrape(["a:9100"], 4, _MIDNIGHT_MS + step))
        await cluster.sql("DROP TABLE prometheus.old_samples")
        assert find_series_placement(cluster.state.table(RelationName("prometheus", "samples")).definition)
        written = 4 * len(recipe)
        assert await count(cluster) == [4 + written, 8 + written]
        cluster.world.first_wall_ms += 15 * DAY_MS
        await cluster.wait_until(
            lambda: any(done.partitions_dropped for done in cluster.state.retention.values()), "nothing expires"
        )
        assert await count(cluster) == [written, 8 + written]

        await cluster.sql(f"CREATE MATERIALIZED VIEW fresh AS {rollup} GROUP BY 1, 2")
        assert not (await cluster.ask("DROP MATERIALIZED VIEW fresh")).get("warnings")
        assert not (await cluster.ask("ALTER MATERIALIZED VIEW daily RENAME TO days")).get("warnings")
        warnings = (await cluster.ask("DROP MATERIALIZED VIEW days"))["warnings"]
        assert "'doc.days' was dropped with its history" in str(warnings)

    run(script)


def test_a_panel_whose_only_partition_is_on_its_handler_keeps_its_answer() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.number_of_shards = 1, ingest.number_of_replicas = 0")
        for day in (0, 3):
            await write(cluster, encode_scrape(["a"], 2, _MIDNIGHT_MS - day * DAY_MS))
        await cluster.sql("REFRESH TABLE prometheus.samples")
        for process in cluster.processes:
            with closing((client := HttpClient(process, "crate")).connection):
                assert [len(await ask(client, "cpu_0")) for _ in range(4)] == [1] * 4

    run(script, nodes=2)


def test_a_target_that_crowds_its_shard_is_reported_until_it_is_spread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LARGE_TARGET_SERIES", 100)
    # The other checks ask for the size of the disk, which is only simulated.
    monkeypatch.setattr(psutil, "disk_usage", mock.Mock(return_value=psutil.disk_usage("/")))
    check = "SELECT description FROM sys.node_checks WHERE id = 106 AND NOT passed"

    async def script(cluster: Cluster) -> None:
        await cluster.sql("SET GLOBAL ingest.grouped_targets = '*', ingest.number_of_shards = 3")
        await write(cluster, encode_scrape(map(str, range(30)), 20, _MIDNIGHT_MS))
        assert await cluster.sql(check) == []
        await write(cluster, encode_scrape([_LARGE], 600, _MIDNIGHT_MS))
        [[description]] = await cluster.sql(check)
        assert description.endswith(f"Affected: {_LARGE} in prometheus.samples.")
        await cluster.sql("CREATE USER watcher")
        await cluster.sql("GRANT DQL ON SCHEMA sys TO watcher")
        with closing((client := HttpClient(cluster.processes[0], "watcher")).connection):
            reply = await client.post("/_sql", json.dumps({"stmt": check}).encode(), logs.JSON)
            assert json.loads(reply)["rows"] == []
        await cluster.sql(_GROUP)
        await cluster.sql("ALTER TABLE prometheus.samples RENAME TO old_samples")
        await write(cluster, encode_scrape([_LARGE], 600, _MIDNIGHT_MS))
        await cluster.sql("DROP TABLE prometheus.old_samples")
        assert await cluster.sql(check) == []

    run(script, nodes=1)
