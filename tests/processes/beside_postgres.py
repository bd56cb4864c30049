"""Runs the same queries on a node and on Debian's PostgreSQL, and compares the texts that they send."""

import contextlib
import random

import psycopg
import pytest

from harness.processes import Cluster
from tests.fuzz.servers import postgres_dsn

ZONES = ("Europe/Berlin", "UTC", "America/St_Johns", "Asia/Kathmandu")


@contextlib.contextmanager
def open_servers(directory):
    """Yield a session of cratepy with PostgreSQL's meaning, and one of PostgreSQL."""
    with postgres_dsn() as dsn:
        if dsn is None:
            pytest.skip("needs Debian's postgresql")
        with (
            Cluster(directory, size=1) as cluster,
            psycopg.connect(cluster.node(0).dsn, autocommit=True, options="-c compatibility=postgres") as ours,
            psycopg.connect(dsn, autocommit=True) as theirs,
        ):
            yield ours, theirs


def read_texts(session, query, *parameters):
    result = session.execute(query, parameters or None, prepare=False).pgresult
    return [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]


def assert_same(servers, query, *parameters):
    ours, theirs = (read_texts(session, query, *parameters) for session in servers)
    assert ours == theirs, query


def start_round(servers, seed):
    for session in servers:
        session.execute(f"SET TIME ZONE '{ZONES[seed % len(ZONES)]}'")
    return random.Random(seed)
