"""Takes one server through the day: it loads the past, measures the present, and then collects the answers."""

from __future__ import annotations

import contextlib
import functools
import random
import shutil
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import psutil

from benchmarks.live import queries
from benchmarks.live.client import Action, Client, run_schedules
from benchmarks.live.heads import WrittenHeads
from benchmarks.live.log_traffic import LogTraffic
from benchmarks.live.plan import PAST_SCRAPES_MIN, Plan
from benchmarks.live.senders import REQUEST_SAMPLES, SCRAPE_S, Request, Scraper, Services, Telegrafs, name_host
from benchmarks.live.stages import measure_stages
from benchmarks.logs.stores import VictoriaLogs
from benchmarks.promql.report import SAMPLES_TABLE, Answer, read_answer
from benchmarks.series import ingest
from benchmarks.series.servers import Cratepy, Prometheus, Server, WrongData

#: The names under which the times of actions are recorded.
DASHBOARD, RULES = "a dashboard", "ten rules"
SAMPLES, OTLP, TELEGRAF = f"a request of {REQUEST_SAMPLES:,} samples", "an export of OTLP", "a flush of Telegraf"
FIRST_DASHBOARD: Final = "the first dashboard, with its compilation"
#: The panels of the other viewers, who each look once in the time of a scrape.
AGENT_DASHBOARDS: Final = {
    "a dashboard of OTLP": queries.OTLP_PANELS,
    "a dashboard of Telegraf": queries.TELEGRAF_PANELS,
}
_OTHER: Final = "a shorter request of samples"
HEAD: Final = "writing a head on request"
_REFRESH_S: Final = 5
_BROWSER_CONNECTIONS, _LOADING_CONNECTIONS = 6, 3
#: In the past, the agents flush and a panel is read only after this many scrapes, so that they add little to its cost.
_PAST_FLUSH_SCRAPES: Final = 4


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """What one server's day cost. A figure is None if it does not apply to the server."""

    #: The day as it went, for the servers that follow.
    plan: Plan
    past_sample_cpu_us: float
    past_line_cpu_us: float | None
    #: The milliseconds of each action of the measurement, by its name.
    times_ms: dict[str, list[float]]
    #: The processor time of a dashboard by its stages, once the writes have ended.
    stages_ms: dict[str, float]
    cores: float
    client_cores: float
    resident_mib: float
    refused_requests: int
    #: The samples of remote write that were in heads at the end of the past.
    head_samples: int | None
    heads_in_all: int | None
    heads_while_measured: int | None
    restart_s: float | None = None
    #: The answer to each panel and rule after the last scrape.
    answers: dict[str, Answer]


def measure(server: Server, log_server: VictoriaLogs | None, plan: Plan, *, quiet_s: float = ingest.QUIET_S) -> Outcome:
    """Run the day on empty servers. Raises WrongData if samples or lines are missing from their answers.

    cratepy stores the logs itself. Another server's logs go to ``log_server``, whose cost counts as the server's.
    """
    with contextlib.ExitStack() as stack:
        pids = stack.enter_context(server.running())
        client = stack.enter_context(contextlib.closing(Client(server.urls)))
        log_client = client if isinstance(server, Cratepy) else None
        if log_server is not None:
            pids = pids + stack.enter_context(log_server.running())
            log_client = stack.enter_context(contextlib.closing(Client(log_server.urls)))
        day = _Day(server, plan, pids=pids, client=client, log_client=log_client, quiet_s=quiet_s)
        past_sample_cpu_us = day.load_past_samples()
        past_line_cpu_us = day.load_past_lines()
        day.warm_up()
        if isinstance(server, Cratepy):
            # The files of a node that rests are those that a crash would leave, because every write is synced.
            for directory in server.list_directories():
                shutil.copytree(directory, _name_crash_image(directory))
        outcome = day.measure_present(past_sample_cpu_us=past_sample_cpu_us, past_line_cpu_us=past_line_cpu_us)
        if log_server is not None:
            log_server.refresh(SAMPLES_TABLE)
        if day.logs is not None:
            day.logs.check_lines()
    if isinstance(server, Cratepy):
        outcome = replace(outcome, restart_s=_time_restart(server, outcome.plan))
    return outcome


def _name_crash_image(directory: Path) -> Path:
    return directory.with_name(f"{directory.name}-crashed")


def _time_restart(server: Cratepy, plan: Plan) -> float:
    """Start the nodes on their files from the end of the past, and return the seconds until they count its samples."""
    for directory in server.list_directories():
        shutil.rmtree(directory)
        _name_crash_image(directory).rename(directory)
    began = time.perf_counter()
    with server.running(), contextlib.closing(Client(server.urls)) as client:
        check_count(client, "node_load1", plan, wanted=plan.hosts * plan.past_scrapes)
        return time.perf_counter() - began


def check_count(client: Client, metric: str, plan: Plan, *, wanted: int) -> None:
    """Raise WrongData unless the metric has this many samples in the day, without stale markers."""
    query = f"sum(count_over_time({metric}[{plan.past_scrapes * SCRAPE_S + plan.seconds}s]))"
    answer = read_answer(query, client.send(queries.encode_instant_query(query, time_s=plan.end_s)))
    found = sum(points[1, 0] for points in answer.values())
    if found != wanted:
        raise WrongData(f"{metric} has {found:,.0f} samples, and {wanted:,} were written")


class _Day:
    """The senders and the readers of one running server."""

    def __init__(
        self, server: Server, plan: Plan, *, pids: list[int], client: Client, log_client: Client | None, quiet_s: float
    ) -> None:
        self._server, self._plan, self._pids, self._quiet_s = server, plan, pids, quiet_s
        self._client, self._log_client = client, log_client
        self._is_ours = isinstance(server, Cratepy)
        self._scraper = Scraper(hosts=plan.hosts, pods=plan.pods)
        self._agents = {
            OTLP: Services(plan.agents, is_native=self._is_ours),
            TELEGRAF: Telegrafs(plan.agents, is_native=not isinstance(server, Prometheus)),
        }
        self._past_flushes = 0
        self._first_dashboard_ms = 0.0
        #: Set once the length of the past is settled, if the server gets logs.
        self.logs: LogTraffic | None = None
        self._heads = WrittenHeads(server.node, shards=len(server.urls)) if isinstance(server, Cratepy) else None

    # --- the past ----------------------------------------------------------------------------------------------------

    def load_past_lines(self) -> float | None:
        """Write the log lines of the past, and return the processor time of one in µs."""
        if self._log_client is None:
            return None
        cpu_began_s = ingest.cpu_seconds(self._pids)
        self.logs = LogTraffic(
            self._log_client, shippers=self._plan.agents, start_s=self._plan.start_s, is_ours=self._is_ours
        )
        lines = self.logs.load_past()
        ingest.wait_until_quiet(self._server, self._pids, self._quiet_s)
        return (ingest.cpu_seconds(self._pids) - cpu_began_s) / lines * 1e6

    def load_past_samples(self) -> float:
        """Write the samples of the past, which settles its length, and return the processor time of one in µs."""
        cpu_began_s, scrapes, scraped, flushed = ingest.cpu_seconds(self._pids), 0, 0, 0
        with ThreadPoolExecutor(_LOADING_CONNECTIONS) as pool:
            replies: Iterable[bytes] = ()
            while not self._is_past_complete(scrapes=scrapes, samples=scraped):
                time_s = self._plan.first_s + scrapes * SCRAPE_S
                # A scrape is encoded while the one before it is sent, but it must not overtake that one.
                requests = self._scraper.scrape(time_s * 1000)
                list(replies)
                scrapes += 1
                flushed += self._flush_past_agents(time_s, is_due=scrapes % _PAST_FLUSH_SCRAPES == 0)
                replies = pool.map(self._client.send, requests)
                scraped += sum(request.count for request in requests)
                if self._is_past_complete(scrapes=scrapes, samples=scraped):
                    # If the head turns out to have been full already, the loop goes on to fill the next one.
                    list(replies)
                    ingest.wait_until_quiet(self._server, self._pids, self._quiet_s)
                    self._count_heads()
        self._plan = replace(self._plan, past_scrapes=scrapes, heads=0)
        return (ingest.cpu_seconds(self._pids) - cpu_began_s) / (scraped + flushed) * 1e6

    def _is_past_complete(self, *, scrapes: int, samples: int) -> bool:
        """Return True at the planned end, or if the last heads are nearly full."""
        plan = self._plan
        if scrapes == plan.past_scrapes:
            return True
        if not plan.heads or self._heads is None or scrapes < PAST_SCRAPES_MIN:
            return False
        rows = self._heads.predict_rows(plan.heads)
        return rows is not None and samples >= rows

    def _flush_past_agents(self, time_s: int, *, is_due: bool) -> int:
        """Send the agents' samples of this time if they are due, and return their number."""
        if not is_due:
            for agents in self._agents.values():
                agents.skip()
            return 0
        requests = [agents.flush(time_s * 1000, is_joined=True)[0] for agents in self._agents.values()]
        list(map(self._client.send, requests))
        self._past_flushes += 1
        # A head that is read takes more memory, so it can be full earlier. The past is therefore read too.
        self._client.send(queries.encode_instant_query(f'node_load1{{instance="{name_host(0)}"}}', time_s=time_s))
        self._count_heads()
        return sum(request.count for request in requests)

    def warm_up(self) -> None:
        """Ask each query once, so that the measurement does not include its compilation."""
        self._refresh()
        with ThreadPoolExecutor(_BROWSER_CONNECTIONS) as browser:
            began = time.perf_counter()
            self._ask(queries.encode_dashboard(0, end_s=self._plan.start_s), browser)
            self._first_dashboard_ms = (time.perf_counter() - began) * 1000
        # Each node compiles a query for itself.
        for url in self._server.urls:
            with contextlib.closing(Client([url])) as client:
                for panels in (queries.PANELS, *AGENT_DASHBOARDS.values()):
                    list(map(client.send, queries.encode_dashboard(0, end_s=self._plan.start_s, panels=panels)))
        for rule in queries.RULES:
            self._client.send(queries.encode_instant_query(rule, time_s=self._plan.start_s))
        if self.logs is not None:
            self.logs.warm_up()
        ingest.wait_until_quiet(self._server, self._pids, self._quiet_s)

    def _count_heads(self) -> int | None:
        return None if self._heads is None else self._heads.count()

    # --- the present -------------------------------------------------------------------------------------------------

    def measure_present(self, *, past_sample_cpu_us: float, past_line_cpu_us: float | None) -> Outcome:
        """Write and read at the planned pace. All requests are encoded before the clock starts."""
        with ThreadPoolExecutor(_BROWSER_CONNECTIONS) as browser:
            schedules = [*self._schedule_samples(), *self._schedule_promql(browser), *self._schedule_logs(browser)]
            heads_before, head_samples = self._count_heads(), None
            if self._heads is not None:
                head_samples = self._heads.count_unwritten_rows()
                write = functools.partial(self._heads.write_unless_written, since_count=self._heads.count())
                # A dashboard is due just after this, and the rules two seconds later.
                schedules.append([Action(self._plan.measured_scrapes // 2 * SCRAPE_S + 0.9, HEAD, write)])
            cpu_began_s, client_began_s = ingest.cpu_seconds(self._pids), time.process_time()
            began = time.perf_counter()
            times_ms = run_schedules(schedules, pace=self._plan.pace)
            elapsed_s = time.perf_counter() - began
            cores = (ingest.cpu_seconds(self._pids) - cpu_began_s) / elapsed_s
            client_cores = (time.process_time() - client_began_s) / elapsed_s
        heads = self._count_heads()
        resident_bytes = sum(psutil.Process(pid).memory_info().rss for pid in self._pids)
        clients = {self._client, self._log_client or self._client}
        return Outcome(
            plan=self._plan,
            past_sample_cpu_us=past_sample_cpu_us,
            past_line_cpu_us=past_line_cpu_us,
            times_ms=times_ms | {FIRST_DASHBOARD: [self._first_dashboard_ms]},
            cores=cores,
            client_cores=client_cores,
            resident_mib=resident_bytes / 2**20,
            refused_requests=sum(len(client.refusals) for client in clients),
            head_samples=head_samples,
            heads_in_all=heads,
            heads_while_measured=None if heads is None or heads_before is None else heads - heads_before,
            answers=self._collect_answers(),
            stages_ms=measure_stages(self._measure_cpu_ms, hosts=self._plan.hosts, end_s=self._plan.end_s),
        )

    def _measure_cpu_ms(self, requests: Sequence[Request]) -> float:
        cpu_began_s = ingest.cpu_seconds(self._pids)
        list(map(self._client.send, requests))
        return (ingest.cpu_seconds(self._pids) - cpu_began_s) * 1000

    def _schedule_samples(self) -> list[list[Action]]:
        """Return a schedule for the scraper and one for each kind of agent. Each spreads its requests evenly."""
        schedules: dict[str, list[Action]] = {name: [] for name in (SAMPLES, *self._agents)}
        for scrape in range(self._plan.measured_scrapes):
            time_ms = (self._plan.start_s + scrape * SCRAPE_S) * 1000
            batches = {name: agents.flush(time_ms, is_joined=False) for name, agents in self._agents.items()}
            batches[SAMPLES] = self._scraper.scrape(time_ms)
            for offset, (name, requests) in enumerate(batches.items()):
                for index, request in enumerate(requests):
                    due_s = (scrape + (index + offset / len(batches)) / len(requests)) * SCRAPE_S
                    is_short = name == SAMPLES and request.count < REQUEST_SAMPLES
                    send = functools.partial(self._client.send, request)
                    schedules[name].append(Action(due_s, _OTHER if is_short else name, send))
        return list(schedules.values())

    def _schedule_promql(self, browser: ThreadPoolExecutor) -> list[list[Action]]:
        """Return the schedules of the viewers, who choose another host each time, and of the rules."""
        chance, viewer, ruler = random.Random(4), [], []
        for due_s in range(1, self._plan.seconds, _REFRESH_S):
            end_s = self._plan.start_s + (due_s // SCRAPE_S + 1) * SCRAPE_S
            panels = queries.encode_dashboard(chance.randrange(self._plan.hosts), end_s=end_s)
            viewer.append(Action(due_s, DASHBOARD, functools.partial(self._ask, panels, browser)))
        for due_s in range(3, self._plan.seconds, SCRAPE_S):
            rules = [queries.encode_instant_query(rule, time_s=self._plan.start_s + due_s) for rule in queries.RULES]
            ruler.append(Action(due_s, RULES, functools.partial(self._ask, rules, None)))
        other_viewers = []
        for scrape in range(self._plan.measured_scrapes):
            end_s = self._plan.start_s + (scrape + 1) * SCRAPE_S
            for number, (name, texts) in enumerate(AGENT_DASHBOARDS.items(), 1):
                panels = queries.encode_dashboard(chance.randrange(self._plan.agents), end_s=end_s, panels=texts)
                due_s = scrape * SCRAPE_S + number * _REFRESH_S + 3
                other_viewers.append(Action(due_s, name, functools.partial(self._ask, panels, browser)))
        return [viewer, other_viewers, ruler]

    def _ask(self, requests: Sequence[Request], browser: ThreadPoolExecutor | None) -> None:
        """Send queries on a browser's connections, or one after the other. Their replies are not parsed."""
        replies = (map if browser is None else browser.map)(self._client.send, requests)
        for request, reply in zip(requests, replies, strict=True):
            if b'"metric"' not in reply:
                raise WrongData(f"{self._server.name} returns nothing for {request.body!r}")

    def _schedule_logs(self, browser: ThreadPoolExecutor) -> list[list[Action]]:
        """Return the schedules of the shippers, and that of the person who searches."""
        if self.logs is None:
            return []
        period = self._plan.start_s, self._plan.seconds
        return [*self.logs.schedule_lines(*period), self.logs.schedule_searches(*period, browser)]

    # --- the answers -------------------------------------------------------------------------------------------------

    def _collect_answers(self) -> dict[str, Answer]:
        """Check that a metric of each kind of sender has all its samples, and return the answers to all queries."""
        plan = self._plan
        self._refresh()
        scrapes = plan.past_scrapes + plan.measured_scrapes
        flushes = self._past_flushes + plan.measured_scrapes
        counts = {
            "node_vmstat_oom_kill": plan.hosts * scrapes,
            "container_memory_working_set_bytes": plan.pods * scrapes,
            'shop_queue_0{http_route="/shop/0"}': plan.agents * flushes,
            "mem_field1": plan.agents * flushes,
        }
        for metric, count in counts.items():
            check_count(self._client, metric, plan, wanted=count)
        requests = queries.encode_dashboard(plan.hosts - 1, end_s=plan.end_s)
        requests += (queries.encode_instant_query(rule, time_s=plan.end_s) for rule in queries.RULES)
        pairs = zip((*queries.PANELS, *queries.RULES), requests, strict=True)
        return {query: read_answer(self._server.name, self._client.send(request)) for query, request in pairs}

    def _refresh(self) -> None:
        """Make everything that was written visible."""
        self._server.refresh(SAMPLES_TABLE)
        if isinstance(self._server, Cratepy):
            self._server.node.sql("REFRESH TABLE otel.logs, otel.metrics, telegraf.mem")
