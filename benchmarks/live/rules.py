"""Has the nodes evaluate a thousand rules every 30 seconds, while the series of the day arrive at their real pace."""

from __future__ import annotations

import contextlib
import json
import time
from dataclasses import dataclass
from typing import Any, Final

from benchmarks.live import queries
from benchmarks.live.client import Client
from benchmarks.live.options import Options
from benchmarks.live.plan import make_plan
from benchmarks.live.senders import SCRAPE_S, Request, Scraper, Services, Telegrafs
from benchmarks.series import ingest
from benchmarks.series.servers import Cratepy, WrongData

RULES: Final = 1_000
INTERVAL_S: Final = 30
_GROUP_RULES: Final = 20
#: The longest range of a rule is 20 minutes.
_PAST_SCRAPES: Final = 80
_FIRST_ROUND_S: Final = 300


@dataclass(frozen=True, kw_only=True)
class Outcome:
    series: int
    cores: float
    first_cpu_s: float
    alerts: int
    recorded: int


def write_group(group: int) -> str:
    """Return a group with four recording rules, one rule that fires, and 15 that compute their series and stay quiet.

    No two rules have the same query.
    """
    texts = "labels = {severity = 'page'}, annotations = {summary = '{{ $labels.instance }}: {{ $value | humanize }}'}"
    rules = []
    for position in range(_GROUP_RULES):
        number = group * _GROUP_RULES + position
        query = queries.RULES[(group + position) % len(queries.RULES)]
        if position < 4:
            rules.append(f"RECORD \"job:r{number}\" AS PROMQL 'sum by (instance, job) ({query}) + {number}'")
        else:
            query = f"topk(5, job:r{number - 1})" if position == 4 else f"({query}) > {number}e15"
            rules.append(f"ALERT a{number} WITH (for = '30s', {texts}) AS PROMQL '{query}'")
    return f"CREATE RULE GROUP g{group} WITH (interval = '{INTERVAL_S}s') AS {', '.join(rules)}"


def measure(server: Cratepy, options: Options) -> Outcome:
    """Measure whole intervals after each rule's first evaluation. Raises WrongData if a rule fails or falls behind."""
    plan, seconds = make_plan(options, now_s=time.time()), max(options.seconds // INTERVAL_S, 1) * INTERVAL_S
    scraper = Scraper(hosts=plan.hosts, pods=plan.pods)
    agents = Services(plan.agents, is_native=True), Telegrafs(plan.agents, is_native=True)
    with server.running() as pids, contextlib.closing(Client(server.urls)) as client:
        next_s = int(time.time()) - _PAST_SCRAPES * SCRAPE_S

        def send_until(end_s: float) -> None:
            nonlocal next_s
            while next_s < end_s:
                time.sleep(max(next_s - time.time(), 0))
                flushed = (request for agent in agents for request in agent.flush(next_s * 1000, is_joined=True))
                for request in (*scraper.scrape(next_s * 1000), *flushed):
                    client.send(request)
                next_s += SCRAPE_S
            time.sleep(max(end_s - time.time(), 0))

        send_until(time.time())
        began_cpu_s = ingest.cpu_seconds(pids)
        for group in range(RULES // _GROUP_RULES):
            _ask(client, write_group(group))
        # The first evaluations compile their queries, and the node then has to catch up.
        is_late = f"last_evaluation < now() - INTERVAL '{INTERVAL_S + 5} seconds'"
        for _ in range(_FIRST_ROUND_S):
            send_until(time.time() + 1)
            if not _ask(client, f"SELECT 1 FROM sys.rules WHERE health = 'unknown' OR {is_late}"):
                break
        first_cpu_s = ingest.cpu_seconds(pids) - began_cpu_s
        send_until(time.time() + 2 * INTERVAL_S)  # The evaluations that were missed meanwhile are made up for.
        warm_cpu_s, began_s = ingest.cpu_seconds(pids), time.time()
        send_until(began_s + seconds)
        cores = (ingest.cpu_seconds(pids) - warm_cpu_s) / (time.time() - began_s)
        if failed := _ask(client, f"SELECT name, last_error FROM sys.rules WHERE health <> 'ok' OR {is_late}"):
            raise WrongData(f"{len(failed)} rules have failed or are late, such as {failed[0]}")
        return Outcome(
            series=plan.series,
            cores=cores,
            first_cpu_s=first_cpu_s,
            alerts=_ask(client, "SELECT count(*) FROM sys.alerts")[0][0],
            recorded=_ask(client, """SELECT count(*) FROM promql('{__name__=~"job:.*"}')""")[0][0],
        )


def _ask(client: Client, statement: str) -> Any:
    body, headers = json.dumps({"stmt": statement}).encode(), {"Content-Type": "application/json"}
    return json.loads(client.send(Request(target="/_sql", headers=headers, body=body, count=0)))["rows"]
