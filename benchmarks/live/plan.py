"""Decides how many senders a day has and how long its past is, which is the same for all servers of a run."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from benchmarks.live import senders
from benchmarks.live.options import Options
from benchmarks.live.senders import SCRAPE_S
from cratepy import limits

_DAY_S: Final = 86_400
#: The least past, which the rules over five minutes need.
PAST_SCRAPES_MIN: Final = 20
#: A head can be written this many scrapes later than its limits say, while the past is loaded at full speed.
_LATE_SCRAPES: Final = 8
#: VictoriaMetrics hides the samples of the last 30 seconds, so the day's clock stays behind the real one.
_LAG_S: Final = 60


@dataclass(frozen=True, kw_only=True)
class Plan:
    hosts: int
    pods: int
    #: There are this many services with OTLP, this many agents of Telegraf, and this many log shippers.
    agents: int
    #: The time of the first scrape of the past.
    first_s: int
    past_scrapes: int
    measured_scrapes: int
    #: Unless this is 0, ``past_scrapes`` is only an upper bound. The past then ends shortly before each shard of
    #: cratepy writes its head for this time. The servers that follow get a plan with the length that was found.
    heads: int
    pace: float

    @property
    def start_s(self) -> int:
        """Return the time of the first measured scrape."""
        return self.first_s + self.past_scrapes * SCRAPE_S

    @property
    def series(self) -> int:
        scraped = self.hosts * senders.SERIES_PER_HOST + self.pods * senders.SERIES_PER_POD
        return scraped + self.agents * (senders.SERIES_PER_SERVICE + senders.SERIES_PER_AGENT)

    @property
    def seconds(self) -> int:
        return self.measured_scrapes * SCRAPE_S

    @property
    def end_s(self) -> int:
        return self.start_s + self.seconds


def make_plan(options: Options, *, now_s: float) -> Plan:
    """Return a day that lies before the present, and whose past has room for the chosen number of heads."""
    hosts, pods, agents = (max(1, round(count * options.size)) for count in (80, 150, 20))
    measured = max(1, round(options.seconds / SCRAPE_S))
    series = hosts * senders.SERIES_PER_HOST + pods * senders.SERIES_PER_POD
    past = max(PAST_SCRAPES_MIN, options.heads * (int(_count_scrapes_of_head(series, options.nodes)) + _LATE_SCRAPES))
    # A new partition would begin new heads, so a day that would include midnight ends there instead.
    start_s = int(now_s - _LAG_S) // SCRAPE_S * SCRAPE_S
    midnight_s = (start_s + measured * SCRAPE_S) // _DAY_S * _DAY_S
    if start_s - past * SCRAPE_S < midnight_s:
        start_s = midnight_s - measured * SCRAPE_S
    return Plan(
        hosts=hosts,
        pods=pods,
        agents=agents,
        past_scrapes=past,
        measured_scrapes=measured,
        first_s=start_s - past * SCRAPE_S,
        heads=options.heads,
        pace=options.pace,
    )


def _count_scrapes_of_head(series: int, shards: int) -> float:
    """Return how many scrapes fill a head that has enough memory.

    Each new pod adds series, which makes the head wait for more samples.
    """
    new_series = senders.SERIES_PER_POD / senders.REPLACEMENT_SCRAPES
    rows = series + new_series  # The series that end get a stale marker.
    fewest, most = (bound * shards / rows for bound in (limits.HEAD_ROWS_MIN, limits.HEAD_ROWS_MAX))
    surplus = rows - limits.RUN_ROWS_PER_SERIES * new_series
    if surplus <= 0:
        return most
    return min(max(limits.RUN_ROWS_PER_SERIES * series / surplus, fewest), most)
