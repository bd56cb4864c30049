"""Lists the questions that dashboards and alerts ask about the fleet, in PromQL and in SQL, and their aims."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final, Literal

from benchmarks.series.servers import Prometheus, VictoriaMetrics
from benchmarks.size import fleet as pods
from benchmarks.size.fleet import Fleet

_PROMETHEUS, _VICTORIA = Prometheus.name, VictoriaMetrics.name
_HOUR_S, _POINTS_MAX = 3600, 500


@dataclass(frozen=True, kw_only=True)
class Question:
    """The texts have the placeholders ``<pod>``, ``<app>``, ``<team>``, ``<figure>`` and ``<rare>``."""

    name: str
    #: The part of the path after ``/api/v1/``.
    route: Literal["query_range", "query", "labels", "label/__name__/values", "label/pod/values"] = "query_range"
    #: The query, or the selector of a list.
    promql: str = ""
    #: A similar question in SQL. It also has the placeholder ``<period>``, which is a condition on the time.
    sql: str = ""
    #: The peer and the highest ratio to it, for later runs and for the first.
    aim: tuple[str, float] | None = None
    first_aim: tuple[str, float] | None = None
    #: None stands for all the time.
    span_s: int | None = _HOUR_S
    runs: int = 24

    def write_promql(self, chance: random.Random, fleet: Fleet) -> tuple[str, dict[str, str | int]]:
        """Return the path and the parameters of a request with random values."""
        text, (start_s, end_s) = _fill(self.promql, chance, fleet), self._choose_period(chance, fleet)
        form: dict[str, str | int] = {"time": end_s} if self.route == "query" else {"start": start_s, "end": end_s}
        if self.route.startswith("query"):
            # Only VictoriaMetrics keeps earlier results, and it moves the steps unless its cache is off.
            form |= {"query": text, "step": max(fleet.interval_s, (end_s - start_s) // _POINTS_MAX), "nocache": 1}
        elif text:
            form["match[]"] = text
        return f"/api/v1/{self.route}", form

    def write_sql(self, chance: random.Random, fleet: Fleet) -> str:
        start_s, end_s = self._choose_period(chance, fleet)
        period = f"time > {start_s * 1000} AND time <= {end_s * 1000}"
        return _fill(self.sql, chance, fleet).replace("<period>", period).replace("samples", "prometheus.samples")

    def _choose_period(self, chance: random.Random, fleet: Fleet) -> tuple[int, int]:
        end_s = fleet.end_s - chance.randrange(min(5, fleet.scrapes - 1)) * fleet.interval_s
        return max(fleet.start_s, end_s - self.span_s) if self.span_s else fleet.start_s, end_s


def _fill(text: str, chance: random.Random, fleet: Fleet) -> str:
    apps = max(1, fleet.pods // pods.PODS_PER_APP)
    values = {
        "pod": pods.name_pod(chance.randrange(0, fleet.pods, 2)),
        "app": f"app-{chance.randrange(apps)}",
        "team": f"team-{chance.randrange(min(apps, pods.TEAMS))}",
        "figure": f"container_figure_{chance.randrange(pods.OTHER_METRICS)}",
        "rare": f"app_{chance.randrange(min(apps * 13, pods.RARE_METRICS))}_total",
    }
    for name, value in values.items():
        text = text.replace(f"<{name}>", value)
    return text


_SMALL: Final = (_VICTORIA, 5.0)
_POD_SQL: Final = (
    "SELECT time, value FROM samples WHERE metric = '{}' AND labels['pod'] = '<pod>' AND <period> ORDER BY 1"
)
_INCREASE_SQL: Final = "SELECT {}, max(value) - min(value) FROM samples WHERE metric = {} AND <period> GROUP BY {}"
ANY_METRIC: Final = Question(
    name="any metric of a pod",
    promql='<figure>{pod="<pod>"}',
    sql=_POD_SQL.format("<figure>"),
    aim=(_PROMETHEUS, 2),
    first_aim=_SMALL,
)
SMALL_PANELS: Final = (
    Question(
        name="a pod's memory",
        promql='container_memory_working_set_bytes{pod="<pod>"}',
        sql=_POD_SQL.format("container_memory_working_set_bytes"),
        aim=(_PROMETHEUS, 2),
        first_aim=_SMALL,
    ),
    Question(
        name="a pod's processor",
        promql='sum(rate(container_cpu_usage_seconds_total{pod="<pod>"}[5m]))',
        first_aim=_SMALL,
    ),
    ANY_METRIC,
    Question(
        name="a team by owner, joined",
        promql='sum by (owner) (rate(container_cpu_usage_seconds_total{namespace="<team>"}[5m]) '
        '* on (pod) group_left (owner) kube_pod_info{namespace="<team>"})',
        first_aim=_SMALL,
    ),
    Question(
        name="an app's latency, by a pattern",
        promql="histogram_quantile(0.95, "
        'sum by (le) (rate(http_request_duration_seconds_bucket{pod=~"<app>-.*"}[5m])))',
        sql=_INCREASE_SQL.format(
            "labels['le']", "'http_request_duration_seconds_bucket' AND labels['pod'] LIKE '<app>-%'", "1, series_id"
        ),
        aim=(_PROMETHEUS, 1),
        first_aim=_SMALL,
    ),
    Question(
        name="an alert on a rare metric",
        route="query",
        promql="rate(<rare>[5m]) >= 0",
        sql=_INCREASE_SQL.format("series_id", "'<rare>'", "1"),
        aim=(_PROMETHEUS, 1),
        first_aim=_SMALL,
        span_s=300,
    ),
)
METRIC_NAMES: Final = Question(
    name="all metric names",
    route="label/__name__/values",
    sql="SELECT DISTINCT metric FROM samples WHERE <period>",
    aim=(_PROMETHEUS, 5),
)
LISTS: Final = (
    METRIC_NAMES,
    Question(name="all label names", route="labels", aim=(_PROMETHEUS, 5)),
    Question(
        name="a team's pods",
        route="label/pod/values",
        promql='kube_pod_info{namespace="<team>"}',
        sql="SELECT DISTINCT labels['pod'] FROM samples "
        "WHERE metric = 'kube_pod_info' AND labels['namespace'] = '<team>' AND <period>",
    ),
)
LARGE_PANELS: Final = (
    Question(
        name="errors by team",
        promql='sum by (namespace) (rate(http_requests_total{code=~"5.."}[5m])) '
        "/ sum by (namespace) (rate(http_requests_total[5m]))",
        sql=_INCREASE_SQL.format("labels['namespace'], labels['code']", "'http_requests_total'", "1, 2, series_id"),
        aim=(_VICTORIA, 1),
        runs=5,
    ),
    Question(
        name="an alert on all pods",
        route="query",
        promql="rate(kube_pod_container_status_restarts_total[1h]) >= 0",
        runs=5,
    ),
    Question(
        name="the last value of all pods",
        route="query",
        promql="container_memory_working_set_bytes",
        sql="SELECT labels['pod'], max_by(value, time) FROM samples "
        "WHERE metric = 'container_memory_working_set_bytes' AND <period> GROUP BY 1",
        span_s=300,
        runs=5,
    ),
)
HISTORY: Final = (
    Question(name="one series, the last hour", promql=ANY_METRIC.promql, sql=ANY_METRIC.sql),
    Question(
        name="one series, all the time",
        promql=ANY_METRIC.promql,
        sql=ANY_METRIC.sql,
        aim=(_VICTORIA, 2),
        first_aim=(_VICTORIA, 4),
        span_s=None,
    ),
    Question(
        name="metric names, all the time",
        route=METRIC_NAMES.route,
        sql=METRIC_NAMES.sql,
        aim=(_VICTORIA, 10),
        span_s=None,
    ),
    Question(
        name="a summed rate, all the time", promql="sum by (code) (rate(http_requests_total[30m]))", span_s=None, runs=5
    ),
)
