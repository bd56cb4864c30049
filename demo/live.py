"""The first tour: a join, a unique constraint, a rollup, PromQL, a log search, an alert, transfers and a lost node.

The agents keep sending meanwhile. Each answer is compared with one that is computed from what was sent.
"""

from __future__ import annotations

import time
from collections import defaultdict
from datetime import UTC, datetime
from statistics import fmean
from typing import Final

from demo import orders, transfers
from demo.printing import print_rows, print_statement, print_title, show_answer
from harness.agents import Agents
from harness.processes import Cluster, Node, polls
from harness.shop import TICK_MS, TROUBLED_HOST, Tick

TABLES: Final = "telegraf.cpu, prometheus.samples, otel.spans, otel.logs"
RATES: Final = "sum by (route) (rate(http_requests_total[2m]))"
_RATE_TICKS: Final = 120_000 // TICK_MS
_OUTAGE_MS: Final = 6000
#: The tour waits for this many transfers before it kills a node, and again at the end of the outage.
_TRANSFERS_MIN: Final = 10


def run_tour(cluster: Cluster, agents: Agents) -> list[bool]:
    """Show each step, and return for each check whether it has passed."""
    node = cluster.nodes[0]
    orders.create_tables(node)
    return [
        orders.show_join(node, "reads the shards of all nodes"),
        orders.show_duplicate(node, "meets the unique constraint"),
        *(show(node, _wait_for_now(agents)) for show in (_show_rollup, _show_promql, _show_search, _show_alert)),
        *_kill_a_node(cluster, agents),
    ]


def _wait_for_now(agents: Agents) -> list[Tick]:
    return agents.wait_until(time.time() * 1000)


def _format_time(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S}Z"


def _show_rollup(node: Node, ticks: list[Tick]) -> bool:
    print_title("A rollup", "keeps itself up to date, and includes the rows that arrived a second ago")
    view = (
        "CREATE MATERIALIZED VIEW cpu_by_minute AS\n"
        "SELECT date_trunc('minute', time) AS minute, tags['host'] AS host, avg(usage) AS mean, max(usage) AS peak\n"
        "FROM telegraf.cpu GROUP BY 1, 2"
    )
    print_statement(f"{view};")
    node.sql(view)
    last_minute = ticks[-1].time_ms // 60_000 * 60_000
    values = defaultdict(list)
    for tick in ticks:
        for host, usage in tick.usage.items() if tick.time_ms < last_minute else ():
            values[_format_time(tick.time_ms)[11:16], host].append(usage)
    rows = sorted(((*key, fmean(some), max(some)) for key, some in values.items()), key=lambda row: (-row[3], *row[:2]))
    query = (
        "SELECT to_char(minute, 'HH24:MI') AS utc, host, mean, peak FROM cpu_by_minute\n"
        f"WHERE minute < '{_format_time(last_minute)}' ORDER BY peak DESC, utc, host LIMIT 5"
    )
    return show_answer(node, query, rows[:5])


def _show_promql(node: Node, ticks: list[Tick]) -> bool:
    print_title("PromQL", "works through Prometheus' HTTP API, and inside SQL")
    first, last = ticks[-_RATE_TICKS], ticks[-1]
    rates = defaultdict(float)
    for (route, status), count in last.counters.items():
        rates[route] += (count - first.counters[route, status]) * 1000 / (last.time_ms - first.time_ms)
    query = (
        "SELECT labels['route']::text AS route, value AS per_second\n"
        f"FROM promql('{RATES}', '{_format_time(last.time_ms)}') ORDER BY 1"
    )
    return show_answer(node, query, sorted(rates.items()))


def _show_search(node: Node, ticks: list[Tick]) -> bool:
    print_title("A log search", "uses the full-text index, and joins each record to the request of its trace")
    roots = {span.trace_id: span for tick in ticks for span in tick.spans if not span.parent_id}
    logs = sorted(
        (log for tick in ticks for log in tick.logs if "Timeout" in log.body), key=lambda log: -log.span.end_us
    )
    rows = [(roots[log.span.trace_id].name, log.span.service, log.body, log.span.trace_id[:8]) for log in logs]
    query = (
        "SELECT s.name AS request, l.service, l.body, left(l.trace_id, 8) AS trace\n"
        "FROM otel.logs l JOIN otel.spans s ON s.trace_id = l.trace_id AND s.parent_span_id IS NULL\n"
        f"WHERE MATCH(l.body, 'timeout {TROUBLED_HOST}') USING best_fields WITH (operator = 'and')\n"
        f"AND l.time < '{_format_time(ticks[-1].time_ms)}' ORDER BY l.time DESC LIMIT 3"
    )
    return show_answer(node, query, rows[:3])


def _show_alert(node: Node, ticks: list[Tick]) -> bool:
    print_title("An alert", f"watches the logs, and the console shows it at {node.url}/#alerts")
    alert = (
        "CREATE ALERT otel.timeouts WITH (interval = '2s',\n"
        "  annotations = {summary = '{{ $labels.service }} cannot reach {{ $labels.host }}'}) AS\n"
        "SELECT service, field_text(attributes, 'db.host') AS host, count(*) AS value FROM otel.logs\n"
        "WHERE search(body, 'timeout level:error') AND time > now() - INTERVAL '10 minutes' GROUP BY 1, 2"
    )
    print_statement(f"{alert};")
    node.sql(alert)
    logs = (log for tick in ticks for log in tick.logs if "Timeout" in log.body)
    summaries = {f"{log.span.service} cannot reach {log.attributes['db.host']}" for log in logs}
    query = "SELECT name, state, annotations['summary']::text AS summary FROM sys.alerts ORDER BY 3"
    for _ in polls(60, interval_s=0.3):
        if node.sql(query)["rows"]:
            break
    return show_answer(node, query, [("timeouts", "firing", summary) for summary in sorted(summaries)])


def _wait_for_commits(bank: transfers.Bank) -> None:
    wanted = bank.commits + _TRANSFERS_MIN
    for _ in polls(60, interval_s=0.1):
        if bank.commits >= wanted:
            break


def _kill_a_node(cluster: Cluster, agents: Agents) -> list[bool]:
    """Kill a node, and check that the others hold everything that was acknowledged before and meanwhile."""
    transfers.create_accounts(cluster.nodes[0])
    cluster.nodes[0].wait_for_copies(120)
    # Losing this node shows the most, because a replica then has to enforce the constraint.
    primary = orders.find_primary_of_customers(cluster.nodes[0])
    node, *_, victim = sorted(cluster.nodes, key=lambda node: node.name == primary)
    print_title("A node dies", f"every shard has a copy on two nodes, and now {victim.name} is killed (kill -9)")
    with transfers.Bank(node) as bank:
        _wait_for_commits(bank)
        victim.kill()
        commits_before_the_loss = bank.commits
        ticks = agents.wait_until(time.time() * 1000 + _OUTAGE_MS)
        _wait_for_commits(bank)
    print(f"   The data kept arriving. {agents.retries} requests were sent again, to another node.")
    until = _format_time(ticks[-1].time_ms)
    counts = {
        f"count(*) FROM telegraf.cpu WHERE time <= '{until}'": sum(len(tick.usage) for tick in ticks),
        f"count(*) FROM prometheus.samples WHERE time <= '{until}'": sum(len(tick.counters) for tick in ticks),
        f"count(*) FROM otel.spans WHERE time < '{until}'": sum(len(tick.spans) for tick in ticks),
        # A log record has no key, so one that is sent again after a lost reply may be stored twice.
        f"count(DISTINCT span_id) FROM otel.logs WHERE time < '{until}'": sum(len(tick.logs) for tick in ticks),
    }
    rows = [
        (name, sent, node.sql(f"SELECT {query}")["rows"][0][0])
        for name, (query, sent) in zip(TABLES.split(", "), counts.items(), strict=True)
    ]
    print_rows(("table", "acknowledged", "stored"), rows)
    results = [
        *(sent == stored for _, sent, stored in rows),
        bank.show_totals(commits_before_the_loss),
        orders.show_join(node, f"gives the same answer without {victim.name}"),
        orders.show_duplicate(node, f"is still refused, although it was {victim.name} that checked the addresses"),
    ]
    victim.start()
    cluster.wait_ready()
    node.wait_for_copies(120)
    print(f"\n   {victim.name} is back.")
    return results
