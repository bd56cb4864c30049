"""Lists the questions about logs in SQL and in LogsQL with their aims, and asks running servers in turns."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from benchmarks.logs import records
from benchmarks.logs.stores import ask
from benchmarks.series.servers import WrongData
from benchmarks.size.asking import Session, Timing


@dataclass(frozen=True, kw_only=True)
class Question:
    """Both queries have the placeholder ``<value>``. The last columns of their rows must have the same values."""

    name: str
    sql: str
    logsql: str
    #: Returns the value that belongs to the record with this index.
    choose: Callable[[int], object]
    #: The highest ratio to VictoriaLogs, for the first run and for the later ones.
    aim: float
    runs: int = 12


def _find_newest(name: str, condition: str, logsql: str, choose: Callable[[int], object], aim: float) -> Question:
    return Question(
        name=name,
        sql=f"SELECT time, body FROM otel.logs WHERE {condition} ORDER BY time DESC LIMIT 100",
        logsql=f"{logsql} | sort by (_time desc) | limit 100 | fields _time, _msg",
        choose=choose,
        aim=aim,
    )


ONE_TRACE: Final = _find_newest(
    "one trace", "trace_id = '<value>'", 'trace_id:="<value>"', lambda index: records.make_trace_id(index).hex(), 2
)
QUESTIONS: Final = (
    ONE_TRACE,
    _find_newest(
        "one user, by an attribute",
        "attributes['user.id'] = 'u<value>'",
        'user.id:="u<value>"',
        lambda index: index % records.USERS,
        2,
    ),
    _find_newest("a rare word", "search(body, '<value>')", "<value>", records.name_order, 2),
    _find_newest(
        "a service's newest 100 with a common word",
        "search(body, 'cache') AND service = 'svc-<value>'",
        'cache {service.name="svc-<value>"}',
        lambda index: index % records.SERVICES,
        1,
    ),
    _find_newest("part of a word", "body LIKE '%<value>%'", '~"<value>"', lambda at: records.name_order(at)[3:], 1),
    Question(
        name="errors by hour and service",
        sql="SELECT date_trunc('hour', time), service, count(*) FROM otel.logs "
        "WHERE attributes['http.response.status_code'] >= <value> GROUP BY 1, 2",
        logsql="http.response.status_code:>=<value> | stats by (_time:1h, service.name) count()",
        choose=lambda index: 400 + index % 100,
        aim=1,
    ),
)
#: LogsQL searches one field at a time, so a search of the whole record names them all.
_FIELDS: Final = (
    *("_msg", "trace_id", "span_id", "thread.name", "user.id", "http.response.status_code", "service.name"),
    *("k8s.pod.name", "k8s.namespace.name", "k8s.node.name", "deployment.environment"),
)


def _search_record(name: str, choose: Callable[[int], object]) -> Question:
    logsql = " OR ".join(f'{field}:"<value>"' for field in _FIELDS)
    return _find_newest(f"any field: {name}", "search_record(body, '<value>')", logsql, choose, 2)


RECORD_SEARCHES: Final = (
    _search_record("a trace id", lambda index: records.make_trace_id(index).hex()),
    _search_record("a user", lambda index: f"u{index % records.USERS}"),
    _search_record("a rare word", records.name_order),
    _search_record("a common word", lambda index: ("cache", "timeout", "published")[index % 3]),
)


def warm_up(sessions: Mapping[str, Session]) -> None:
    """Ask for rows of the future, so that the first question does not pay for loading a server's code."""
    for name, session in sessions.items():
        sql = "SELECT service, count(*) FROM otel.logs WHERE time > now() GROUP BY 1"
        ask(session, name, sql=sql, logsql="_time:1s | count()")


def time_question(question: Question, count: int, sessions: Mapping[str, Session]) -> dict[str, Timing]:
    """Return the times of each server with ``count`` records. Raises WrongData if their answers differ."""
    chance = random.Random(question.name)
    for _ in range(question.runs):
        value = str(question.choose(chance.randrange(count)))
        sql, logsql = (text.replace("<value>", value) for text in (question.sql, question.logsql))
        answers = {
            tuple(sorted(str(row[-1]) for row in ask(sessions[name], name, sql=sql, logsql=logsql, is_timed=True)))
            for name in random.sample(list(sessions), len(sessions))
        }
        if len(answers) > 1:
            raise WrongData(f"The servers' answers to {sql} differ")
        if question.name == ONE_TRACE.name and answers == {()}:
            raise WrongData(f"{sql} returns nothing")
    return {name: session.take_timing() for name, session in sessions.items()}
