"""Tests the workers and their judges against PostgreSQL, so that they demand no more than READ COMMITTED gives."""

from concurrent.futures import ThreadPoolExecutor
from random import Random

import psycopg
import pytest

from harness.postgres import is_postgres_installed, postgres_server
from tests import effort
from tests.workers.shapes import SHAPES
from tests.workers.workload import Workload, make_reply

pytestmark = [pytest.mark.processes, pytest.mark.skipif(not is_postgres_installed(), reason="needs PostgreSQL")]

WORKERS = 6


def test_every_shape_keeps_the_invariants_on_postgres():
    workload = Workload("t")

    def work(number):
        chance = Random(effort.seed(f"worker {number}"))
        with psycopg.connect(server.dsn, autocommit=True) as connection:
            for _ in range(effort.choose(short=300, long=3000)):
                task, reply = workload.draw_task(chance), None
                while request := workload.advance(task, reply):
                    cursor = connection.execute(request.text.replace("?", "%s"), request.parameters)
                    reply = make_reply(cursor.fetchall() if cursor.description else (), cursor.rowcount)

    with postgres_server() as server, psycopg.connect(server.dsn, autocommit=True) as admin:
        for statement in workload.list_setup(None):
            admin.execute(statement)
        with ThreadPoolExecutor(WORKERS) as pool:
            list(pool.map(work, range(WORKERS)))
        workload.check_final_rows(admin.execute(workload.final_query).fetchall())
    assert [shape for shape in SHAPES if not workload.successes[shape]] == []
