"""The short-lived data of the soak, and what its tables must hold: a shop, Telegraf hosts, log shippers and orders.

Its partitions last about a minute, so that many of them begin, go cold and expire during a run.
"""

import json
import time
from collections import Counter, defaultdict
from itertools import chain
from zlib import crc32

from harness.agents import Agents
from harness.shippers import encode_bulk, encode_lines, encode_loki_protobuf
from harness.shop import TICK_MS, Request, observe
from tests.soak.nodes import open_session

_HOSTS = 200
#: Each host flushes every ten seconds.
_FLUSH_TICKS = 10_000 // TICK_MS
#: The lines that each of the three log shippers sends in a tick.
_SHIPPED_LINES = 40
#: The tables that agents create. Their partitions go cold, and are dropped later.
PARTITIONED = (
    "telegraf.cpu", "shop.samples", "shop.spans", "shop.logs", "fleet.cpu", "fleet.net", "shipped.logs"
)  # fmt: skip
TABLES = ", ".join((*PARTITIONED, "orders"))
#: The rollups, by the table that each one counts.
_ROLLUPS = {"telegraf.cpu": "shop_by_minute", "fleet.cpu": "fleet_by_minute", "orders": "orders_by_minute"}


def _flushing_hosts(tick):
    return range(tick.time_ms // TICK_MS % _FLUSH_TICKS, _HOSTS, _FLUSH_TICKS)


#: For each table, how its rows are counted and how many a tick has. A log record of OTLP has no key, so one that is
#: sent again after a lost reply may be stored twice. A shipper's retry is recognized by the microseconds of its times.
_COUNTS = {
    "telegraf.cpu": ("count(*)", lambda tick: len(tick.usage)),
    "shop.samples": ("count(*)", lambda tick: len(tick.counters)),
    "shop.spans": ("count(*)", lambda tick: len(tick.spans)),
    "shop.logs": ("count(DISTINCT span_id)", lambda tick: len(tick.logs)),
    "fleet.cpu": ("count(*)", lambda tick: len(_flushing_hosts(tick))),
    "fleet.net": ("count(*)", lambda tick: len(_flushing_hosts(tick))),
    "shipped.logs": ("count(*)", lambda tick: 3 * _SHIPPED_LINES),
    "orders": ("count(*)", lambda tick: 1),
}


class Senders(Agents):
    """Sends a request for each host's flush, each log shipper and each order, beside those of the shop.

    When it has fallen behind, it sends all hosts in one request and all orders in another, in order to catch up.
    Under a light load, the hosts always share a request.
    """

    def __init__(self, nodes, *, token, history_ms=0, is_light=True):
        super().__init__(nodes, history_ms=history_ms)
        self._is_light = is_light
        self.session = open_session("agents", token)

    def post(self, url, body, headers):
        reply = self.session.post(url, body, headers=headers, timeout=60)
        if not reply.ok:
            raise OSError(f"{url} answered {reply.status_code}: {reply.text}")

    def stop(self):
        super().stop()
        self.session.close()

    def encode(self, ticks):
        lines = defaultdict(list)
        for tick in ticks:
            for host in _flushing_hosts(tick):
                tags, seconds = f"host=h{host},rack=r{host % 10}", tick.time_ms // 1000
                own = lines[host if len(ticks) == 1 and not self._is_light else None]
                own.append(f"cpu,{tags} user={(seconds + host) % 97},idle={host % 50}.5 {tick.time_ms}")
                # Each flush names a new container, so that there are new series all the time.
                own.append(f"net,{tags},container=c{seconds} bytes={seconds * host}i {tick.time_ms}")
        rows = [[tick.time_ms, len(tick.spans)] for tick in ticks]
        values = ", ".join(["(?, ?)"] * len(rows))
        order = {"stmt": f"INSERT INTO orders VALUES {values} ON CONFLICT DO NOTHING", "args": [*chain(*rows)]}
        return [
            *map(_redirect_to_shop, super().encode(ticks)),
            *(
                Request("/write?db=fleet&precision=ms", "text/plain", "\n".join(some).encode())
                for some in lines.values()
            ),
            *_encode_shipped_logs(ticks),
            Request("/_sql", "application/json", json.dumps(order).encode()),
        ]


def _redirect_to_shop(request):
    """Leave the schemas ``prometheus`` and ``otel`` to the real programs."""
    if request.path.startswith("/write"):
        return request
    return request._replace(path=f"{request.path}?schema=shop")


def _encode_shipped_logs(ticks):
    """Return a request of each shipper. Every line has a word that no earlier line had."""

    def list_lines(shipper):
        for tick in ticks:
            for number in range(_SHIPPED_LINES):
                time_us = (tick.time_ms - TICK_MS) * 1000 + 1 + number * 40_001
                outcome = "failed with a timeout" if number % 10 == 0 else "was completed"
                yield time_us, f"Job {crc32(f'{shipper}{time_us}'.encode()):x} of worker {number} {outcome}"

    def list_documents(shipper):
        return ({"time": time_us, "service": shipper, "message": line} for time_us, line in list_lines(shipper))

    labels = {"service_name": "loki", "pod": f"worker-{ticks[0].time_ms // 60_000}"}
    stream = labels, [(time_us * 1000, line, {}) for time_us, line in list_lines("loki")]
    return [
        Request("/schemas/shipped/loki/api/v1/push", "application/x-protobuf", encode_loki_protobuf([stream])),
        Request("/schemas/shipped/elasticsearch/jobs/_bulk", "application/json", encode_bulk(list_documents("bulk"))),
        Request("/schemas/shipped/jsonlines", "application/json", encode_lines(list_documents("lines"))),
    ]


def create_tables(node, *, token, scale):
    """Let retention delete the application's rows, and move and then drop the partitions of the agents' tables.

    Agents create no partitions shorter than an hour. Their tables are therefore created again, with partitions that
    cover a quarter of the retention period, and go cold a third of that period after their end.
    """
    period = f"'{scale.retention_s} seconds'"
    quarter = f"'{scale.partition_s} seconds'"
    node.sql(
        f"SET GLOBAL ingest.partition_interval = 'hour', ingest.retention_period = {period}, "
        f"ingest.cold_after = '{scale.retention_s // 3} seconds', ingest.cold_repository = 'backups', "
        "ingest.number_of_shards = 1"
    )
    node.sql(
        "CREATE TABLE orders (time TIMESTAMPTZ PRIMARY KEY, spans INTEGER) CLUSTERED INTO 2 SHARDS "
        f"""WITH ("retention.column" = 'time', "retention.period" = {period})"""
    )
    senders = Senders([node], token=token)
    for request in senders.encode([next(observe(round(time.time()) * 1000))]):
        if request.path != "/_sql":
            senders.send(request)
    senders.session.close()
    node.sql("RESET GLOBAL ingest")
    for table in PARTITIONED:
        ((definition,),) = node.sql(f"SHOW CREATE TABLE {table}")["rows"]
        before, after = definition.split("""date_trunc('hour', "time")""")
        node.sql(f"DROP TABLE {table}")
        node.sql(f"""{before}date_bin({quarter}::interval, "time", 0){after}""")
        node.sql(f"ALTER TABLE {table} SET (auto_shards = true)")


def create_rollups(node):
    for table, name in _ROLLUPS.items():
        host = "'all'" if table == "orders" else "tags['host']"
        node.sql(
            f"CREATE MATERIALIZED VIEW {name} AS SELECT date_trunc('minute', time) AS minute, {host} AS host, "
            f"count(*) AS n FROM {table} GROUP BY 1, 2"
        )


def find_lost_rows(node, ticks, *, tables=tuple(_COUNTS), prefix=""):
    """Describe each table that does not hold exactly the rows of these consecutive ticks."""
    for table in tables:
        count, count_of = _COUNTS[table]
        # Spans and log records lie in the two seconds before their tick, and never exactly at it.
        within = "time >= ? AND time < ?" if table.endswith(("spans", "logs")) else "time > ? AND time <= ?"
        times = [ticks[0].time_ms - TICK_MS, ticks[-1].time_ms]
        ((stored,),) = node.sql(f"SELECT {count} FROM {prefix}{table} WHERE {within}", times)["rows"]
        if stored != (sent := sum(map(count_of, ticks))):
            yield f"{prefix}{table} has {stored} rows between {times}, but {sent} were acknowledged."


def find_wrong_rollups(node, ticks):
    """Describe each rollup that miscounts a whole minute of these consecutive ticks, expired or not."""
    first, last = ticks[0].time_ms, ticks[-1].time_ms - 60_000
    for table, name in _ROLLUPS.items():
        sent = Counter()
        for tick in ticks:
            if first <= (minute := tick.time_ms // 60_000 * 60_000) <= last:
                sent[minute] += _COUNTS[table][1](tick)
        query = f"SELECT minute, sum(n) FROM {name} WHERE minute BETWEEN ? AND ? GROUP BY 1"
        stored = {minute: int(count) for minute, count in node.sql(query, [first, last])["rows"]}
        if stored != sent:
            wrong = {key: (stored.get(key), sent[key]) for key in {*stored, *sent} if stored.get(key) != sent[key]}
            yield f"{name} has other counts than were acknowledged, by minute: {wrong}"
