"""Measures the processor time of a search whose text is new to the node, beside release 0.4.0."""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Iterator
from typing import Final

import orjson

from benchmarks.common import Claim
from benchmarks.live.log_lines import WORDS, Shippers, name_service
from benchmarks.loads_and_keys import start_version
from benchmarks.series import ingest
from benchmarks.series.report import OURS
from benchmarks.series.servers import WrongData
from benchmarks.size.asking import Session
from benchmarks.size.options import Options
from benchmarks.size.report import print_row

_EARLIER: Final = "0.4.0"
_EARLIER_COMMIT: Final = "134a4804"
AIM: Final = 0.6
#: The first texts load the code, fill the caches and make the template.
_UNTIMED_TEXTS: Final = 8
_NEWEST: Final = "SELECT * FROM otel.logs WHERE {} ORDER BY time DESC LIMIT 100"
_HISTOGRAM: Final = "SELECT date_bin(interval '10 seconds', time, 0), count(*) FROM otel.logs WHERE {} GROUP BY 1"
_RECENT: Final = "time > now() - interval '1 day' AND search(body, ?)"
#: Each condition, and whether its word is a common one. Otherwise it is a number that few lines have.
_CONDITIONS: Final = {
    "a common word": (_RECENT, True),
    "a rare word": (_RECENT, False),
    "all values in the text": ("time > <start> AND search(body, '<text>')", False),
    "as in the console": ("time > <start> AND search_record(body, ?)", False),
}


def run(options: Options) -> Iterator[Claim]:
    """Print the times of both versions, and yield a claim for each search."""
    print_row("CPU ms of a search with a new text", (OURS, _EARLIER, "ratio"))
    for title, ours, earlier in measure(options, against=_EARLIER_COMMIT):
        print_row(f"  {title}", (f"{ours:.1f}", f"{earlier:.1f}", f"{ours / earlier:.2f}"))
        yield Claim(f"a new search: {title}", ours, earlier, "CPU ms", _EARLIER, AIM, True)


def measure(options: Options, *, against: str) -> Iterator[tuple[str, float, float]]:
    """Yield the title of each search, with its processor milliseconds in this version and in the commit ``against``.

    The versions take turns. Raises WrongData if they find different rows.
    """
    start_ms = (int(time.time()) - 2_000) * 1000
    with contextlib.ExitStack() as stack:
        sessions = {
            name: stack.enter_context(_serve_lines(commit, start_ms, requests=max(8, round(100 * options.size))))
            for name, commit in ((OURS, options.commit), (against, against))
        }
        for view, statement in (("newest 100", _NEWEST), ("histogram", _HISTOGRAM)):
            for name, (condition, is_common) in _CONDITIONS.items():
                _search(sessions, statement.format(condition), start_ms, is_common=is_common)
                ours, earlier = (session.take_timing().later_cpu_ms for session in sessions.values())
                yield f"{view}, {name}", ours, earlier


@contextlib.contextmanager
def _serve_lines(commit: str | None, start_ms: int, *, requests: int) -> Iterator[Session]:
    """Run a node that has got a thousand lines in each request."""
    shippers = Shippers(is_ours=True)
    sent = [shippers.encode(number % 20, start_ms=start_ms + number * 20_000, seconds=20) for number in range(requests)]
    with start_version(commit) as (node, _):
        url = f"http://{node.host}:{node.http_port}"
        ingest.send(url, sent[0].target, sent[0].headers, [request.body for request in sent])
        node.sql("OPTIMIZE TABLE otel.logs")
        node.sql("REFRESH TABLE otel.logs")
        with contextlib.closing(Session(url, [node.process.pid])) as session:
            yield session


def _search(sessions: dict[str, Session], statement: str, start_ms: int, *, is_common: bool) -> None:
    words = WORDS if is_common else range(4_000, 4_010)
    texts = [f"{word} service:{name_service(shipper)}" for word in words for shipper in range(8)]
    random.Random(0).shuffle(texts)
    for number, text in enumerate(texts):
        sql = statement.replace("<start>", str(start_ms - number)).replace("<text>", text)
        body = orjson.dumps({"stmt": sql, "args": [text] if "?" in sql else []})
        found = set()
        for session in random.sample(list(sessions.values()), len(sessions)):
            reply = session.send("/_sql", body) if number < _UNTIMED_TEXTS else session.time("/_sql", body)
            found.add(tuple(sorted(str(row[0]) for row in orjson.loads(reply)["rows"])))
        if len(found) > 1:
            raise WrongData(f"The versions' answers to {text} in {sql} differ")
