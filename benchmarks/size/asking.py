"""Asks running servers the questions in turns, compares their answers, and times the first and the later runs."""

from __future__ import annotations

import contextlib
import http.client
import random
import statistics
import time
import urllib.parse
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

import orjson

from benchmarks.promql.report import check_answers, read_answer
from benchmarks.series import ingest
from benchmarks.series.report import OURS
from benchmarks.series.servers import TIMEOUT_S, Prometheus, Server, WrongData
from benchmarks.size.fleet import Fleet
from benchmarks.size.questions import Question

VIEWERS: Final = 8


@dataclass(frozen=True, kw_only=True)
class Timing:
    """Milliseconds of the first run, and the median of the later ones. Processor time is that of all nodes."""

    first_ms: float
    first_cpu_ms: float
    later_ms: float
    #: A mean, so that it includes work which a server does after some of its replies.
    later_cpu_ms: float

    def __str__(self) -> str:
        return f"{self.first_ms:,.0f}; {self.later_ms:,.1f} ({self.later_cpu_ms:,.1f})"


class Session:
    """A connection to a server that runs."""

    def __init__(self, url: str, pids: Sequence[int]) -> None:
        self.url, self.pids = url, pids
        self._connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=TIMEOUT_S)
        self._runs: list[tuple[float, float]] = []

    def send(self, target: str, body: bytes | None = None) -> bytes:
        """Return the reply to a GET, or to a POST of JSON. Raises WrongData if the server refuses."""
        self._connection.request("POST" if body else "GET", target, body, {"Content-Type": "application/json"})
        reply = self._connection.getresponse()
        text = reply.read()
        if reply.status != 200:
            raise WrongData(f"{self.url}{target} answers {reply.status}: {text[:500]!r}")
        return text

    def time(self, target: str, body: bytes | None = None) -> bytes:
        cpu_began_s, began = ingest.cpu_seconds(self.pids), time.perf_counter()
        text = self.send(target, body)
        self._runs.append(((time.perf_counter() - began) * 1000, (ingest.cpu_seconds(self.pids) - cpu_began_s) * 1000))
        return text

    def take_timing(self) -> Timing:
        """Summarize the timed requests since the last call."""
        (first_ms, *later_ms), (first_cpu_ms, *later_cpu_ms) = zip(*self._runs, strict=True)
        self._runs.clear()
        return Timing(
            first_ms=first_ms,
            first_cpu_ms=first_cpu_ms,
            later_ms=statistics.median(later_ms),
            later_cpu_ms=statistics.mean(later_cpu_ms),
        )

    def close(self) -> None:
        self._connection.close()


@contextlib.contextmanager
def start_sessions(servers: Mapping[str, Server]) -> Iterator[dict[str, Session]]:
    """Start the servers, and yield a session with each once all are quiet."""
    with contextlib.ExitStack() as stack:
        pids = {name: stack.enter_context(server.running()) for name, server in servers.items()}
        for name, server in servers.items():
            ingest.wait_until_quiet(server, pids[name], ingest.QUIET_S)
        yield {
            name: stack.enter_context(contextlib.closing(Session(server.urls[0], pids[name])))
            for name, server in servers.items()
        }


def ask_promql(question: Question, fleet: Fleet, sessions: Mapping[str, Session]) -> dict[str, Timing]:
    """Return the times of each server. Raises WrongData if their answers differ."""
    chance = random.Random(question.name)
    for _ in range(question.runs):
        target = _write_target(question, chance, fleet)
        replies = {name: sessions[name].time(target) for name in random.sample(list(sessions), len(sessions))}
        _check(question, target, replies)
    return {name: session.take_timing() for name, session in sessions.items()}


def ask_sql(question: Question, fleet: Fleet, session: Session) -> Timing:
    chance = random.Random(question.name)
    for _ in range(question.runs):
        statement = question.write_sql(chance, fleet)
        if not orjson.loads(session.time("/_sql", orjson.dumps({"stmt": statement})))["rows"]:
            raise WrongData(f"{statement} returns nothing")
    return session.take_timing()


def measure_rate(questions: Sequence[Question], fleet: Fleet, url: str, *, seconds: float) -> float:
    """Return how many random questions a server answers in a second, on several connections."""

    def view(seed: int) -> int:
        chance, count = random.Random(seed), 0
        with contextlib.closing(Session(url, ())) as session:
            while time.perf_counter() < began + seconds:
                session.send(_write_target(chance.choice(questions), chance, fleet))
                count += 1
        return count

    began = time.perf_counter()
    with ThreadPoolExecutor(VIEWERS) as pool:
        return sum(pool.map(view, range(VIEWERS))) / (time.perf_counter() - began)


def _write_target(question: Question, chance: random.Random, fleet: Fleet) -> str:
    path, form = question.write_promql(chance, fleet)
    return f"{path}?{urllib.parse.urlencode(form)}"


def _check(question: Question, target: str, replies: Mapping[str, bytes]) -> None:
    data = {name: orjson.loads(reply)["data"] for name, reply in replies.items()}
    is_list = not question.route.startswith("query")
    if empty := [name for name, found in data.items() if not (found if is_list else found["result"])]:
        raise WrongData(f"{empty[0]} returns nothing for {target}")
    if OURS not in replies:
        return
    if not is_list:
        check_answers({name: read_answer(name, reply) for name, reply in replies.items()}, question.promql)
        return
    ours, theirs = set(data[OURS]), set(data.get(Prometheus.name, data[OURS]))
    # Prometheus also lists the pods that ended shortly before the period.
    if not (ours <= theirs if question.promql else ours == theirs):
        raise WrongData(f"{target}: cratepy and Prometheus differ in {sorted(ours ^ theirs)[:5]}")
