"""Refreshes a dashboard on each node in turn, and notes its times and errors."""

import itertools
import threading
import time

from tests.soak.nodes import PASSWORD, open_session

_RECENT = "time > now() - interval '5 minutes'"
PANELS = (
    f"SELECT date_trunc('minute', time), max(\"user\") FROM fleet.cpu "
    f"WHERE tags['host'] = 'h{{n}}' AND {_RECENT} GROUP BY 1",
    f"SELECT tags['rack'], avg(idle) FROM fleet.cpu WHERE {_RECENT} GROUP BY 1",
    "SELECT minute, sum(n) FROM fleet_by_minute WHERE minute > now() - interval '10 minutes' GROUP BY 1",
    f"SELECT time, body FROM shop.logs WHERE MATCH(body, 'returned') AND {_RECENT} ORDER BY time DESC LIMIT 100",
    "SELECT * FROM promql('sum by (route) (rate(http_requests_total[2m]))', "
    "now() - interval '5 minutes', now(), '15s', schema => 'shop')",
    f"SELECT count(*), sum(spans) FROM orders WHERE {_RECENT}",
    "SELECT * FROM promql('sum by (instance) (rate(cratepy_event_loop_delay_seconds_sum[2m]))', "
    "now() - interval '5 minutes', now(), '15s')",
    f"SELECT s.name, count(*) FROM (SELECT * FROM otel.spans WHERE {_RECENT}) s "
    f"JOIN (SELECT * FROM otel.logs WHERE {_RECENT}) l USING (trace_id, span_id) GROUP BY 1",
    # These read cold partitions too, and have a new text in every refresh, as a tool without parameters sends them.
    "SELECT time, body FROM shipped.logs WHERE search(body, 'timeout -x{refresh} service:loki') "
    "ORDER BY time DESC LIMIT 100",
    "SELECT service, count(*) AS n{refresh} FROM shipped.logs WHERE MATCH(body, 'failed x{refresh}') GROUP BY 1",
    "SELECT count(*) FROM shipped.logs WHERE body ~ '.*worker (1|x{refresh}) .*' AND time < {now_ms}",
    "SELECT * FROM promql('sum(http_requests_total{route!=\"/{refresh}\"})', "
    "now() - interval '1 hour', now(), '1m', schema => 'shop')",
)
_PAUSE_S = 0.3
_LIGHT_PAUSE_S = 1.5


def fill_in(panel, *, refresh):
    """Return the query of a panel in the refresh with this number."""
    for name, value in (("{n}", refresh % 200), ("{refresh}", refresh), ("{now_ms}", round(time.time() * 1000))):
        panel = panel.replace(name, str(value))
    return panel


class Dashboards(threading.Thread):
    """Only a node that is in ``absent`` may fail a query, or give an empty answer."""

    def __init__(self, nodes, absent, journal, *, is_light):
        super().__init__(daemon=True)
        self._nodes = nodes
        self._absent = absent
        self._journal = journal
        self._pause_s = _LIGHT_PAUSE_S if is_light else _PAUSE_S
        self._session = open_session("dashboard", PASSWORD)
        self._latencies_ms = []
        self._is_ending = threading.Event()
        self.answered = 0

    def run(self):
        for number in itertools.count():
            nodes = list(self._nodes)
            node = nodes[number % len(nodes)]
            for panel in PANELS:
                if self._is_ending.wait(self._pause_s):
                    return
                if node.name not in self._absent:
                    self._ask(node, fill_in(panel, refresh=number))

    def _ask(self, node, query):
        started = time.perf_counter()
        try:
            reply = self._session.post(f"{node.url}/_sql", json={"stmt": query}, timeout=60)
            problem = None if reply.json().get("rows") else reply.text
        except OSError as error:
            problem = repr(error)
        if problem is None:
            self._latencies_ms.append((time.perf_counter() - started) * 1000)
            self.answered += 1
        elif node.name not in self._absent:
            self._journal.add(f"{node.name} answered {query} with {problem}")

    def take_latencies_ms(self):
        """Return the times of the answers since the last call."""
        taken, self._latencies_ms = self._latencies_ms, []
        return taken

    def stop(self):
        self._is_ending.set()
        self.join()
        self._session.close()
