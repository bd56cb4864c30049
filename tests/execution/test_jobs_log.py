"""Tests the filters and limits of the jobs log."""

import logging
from random import Random

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution import jobs_log
from cratepy.execution.engine.constants import fold
from cratepy.execution.jobs_log import JobsLog, JobsLogPolicy
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.system_tables import system_tables
from cratepy.server.monitoring.logs import NodeLogFormatter
from cratepy.sql.analyze.admin.job_filters import compile_job_filter
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits

DDL = "classification['type'] = 'DDL'"
NOW_MS = FakeClock().wall_ms()


def job(text, kind="INSERT", *, user="ann", error=None, took_s=0.0, ended_ms=NOW_MS):
    return f"id {text}", user, text, 7, kind, ended_ms, error, took_s, 1, (("key_reads", ""),), 0


def policy(memory="true", persistent="false", **others):
    filters = {
        "memory_filter": compile_job_filter(memory, fold),
        "persistent_filter": compile_job_filter(persistent, fold),
    }
    return JobsLogPolicy(**filters, node_name="n1", **others)


def make_log(*filters, clock=None, **others):
    log = JobsLog(clock or FakeClock())
    log.configure(policy(*filters, **others))
    return log


def texts(log):
    """Return the statements of the log, which must be the same before and after the waiting ones are filtered."""
    before = [entry.job.statement for entry in log.entries()]
    trio.run(log.filter_waiting)
    assert [entry.job.statement for entry in log.entries()] == before
    return before


def test_a_filter_can_read_every_column():
    assert jobs_log._COLUMNS.keys() == dict(system_tables()[RelationName("sys", "jobs_log")]).keys()


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (DDL, ["drop"]),
        ("ended - started > '5 minutes'::interval", ["slow"]),
        ("error IS NOT NULL OR sys.jobs_log.username <> 'ann'", ["drop", "bad"]),
        ("error LIKE 'no%'", ["bad"]),
        ("stmt ~ 's.*' AND node['name'] = 'n1' AND session_id = 7 AND 'key_reads' = ANY (access_paths)", ["slow"]),
        ("ended > now() - interval '1 hour' AND id = 'id bad' AND random() < 2", ["bad"]),
        ("'Collect' = ANY (classification['labels'])", []),
        ("1 > 2", []),
        ("NULL", []),
    ],
)
def test_a_filter_keeps_the_statements_for_which_it_is_true(condition, expected):
    log = make_log(condition)
    for one in (
        job("drop", "DDL", user="bob"),
        job("slow", took_s=301),
        job("quick", took_s=299),
        job("bad", error="no"),
    ):
        log.add(one)
    assert texts(log) == expected
    assert (len(log.recent_entries()), log.filter_errors) == (4, 0)


@pytest.mark.parametrize(
    "condition",
    [
        *("", "nosuch = 1", "stmt", "true; true", "true FROM t", "count(*) > 0", "stmt = ?", "pg_sleep(1)"),
        *("EXISTS (SELECT 1)", "stmt IN (SELECT * FROM read_csv('/nowhere'))", "set_config('a', 'b', false) = 'b'"),
        *("has_table_privilege('t', 'select')", "nextval('s') > 0", "doc.mine(stmt)", "unnest([true])"),
        pytest.param("(" * 5000 + "true" + ")" * 5000, id="deep"),
    ],
)
def test_a_filter_that_is_invalid_or_needs_more_than_its_row_does_not_compile(condition):
    with pytest.raises(CrateError):
        compile_job_filter(condition, fold)


def test_no_flood_pushes_ddl_out_even_if_the_filter_falls_behind(monkeypatch):
    monkeypatch.setattr(limits, "JOBS_LOG_WAITING_MAX", 100)
    log = make_log(DDL, size=2)
    for number in range(300):
        log.add(job(f"drop {number}", "DDL") if number in (0, 250) else job("insert"))
    assert texts(log) == ["drop 0", "drop 250"]
    assert log.unfiltered == 249


def test_a_statement_for_which_a_filter_fails_is_kept_written_and_counted(caplog):
    log = make_log("stmt::int > 1", "stmt::int > 2")
    for text in ("1", "2", 'x\n[forged] "line"', "3"):
        log.add(job(text))
    assert texts(log) == ["2", 'x\n[forged] "line"', "3"]
    lines = [NodeLogFormatter("n1").format(one) for one in caplog.records if one.name == "StatementLog"]
    assert [line.partition("[n1] ")[2] for line in lines] == [
        'Statement execution: stmt="x\\n[forged] "line"" duration=0, user=ann error="null"',
        'Statement execution: stmt="3" duration=0, user=ann error="null"',
    ]
    assert log.filter_errors == 2
    assert sum(one.levelno == logging.WARNING for one in caplog.records) == 1


def test_an_expiration_applies_instead_of_the_size():
    clock = FakeClock()
    log = make_log(size=1, expiration_ms=10_000, clock=clock)
    for text in "abc":
        log.add(job(text, ended_ms=clock.wall_ms()))
        clock.advance(4)
    assert texts(log) == ["b", "c"]


@pytest.mark.parametrize("seed", effort.seeds(short=5, long=100))
def test_the_log_is_that_of_filtering_each_statement_as_it_ends(seed):
    chance, log, expected = Random(seed), make_log(), []
    kinds = {"true": ("DDL", "INSERT"), DDL: ("DDL",), "false": ()}
    condition, size = "true", limits.JOBS_LOG_SIZE
    for number in range(200):
        if chance.random() < 0.1:
            assert texts(log) == expected
            condition, size = chance.choice(list(kinds)), chance.choice([0, 1, 5, limits.JOBS_LOG_SIZE])
            is_enabled = chance.random() < 0.9
            log.configure(policy(condition, size=size, is_enabled=is_enabled))
            size *= is_enabled
        kind = chance.choice(("DDL", "INSERT"))
        log.add(job(str(number), kind))
        expected += [str(number)] * (kind in kinds[condition])
        expected = expected[max(len(expected) - size, 0) :]
