"""Runs whole client programs by every way into cratepy, and compares them with each other and with PostgreSQL.

Run it with::

    make programs                                        # 2,000 programs on one node, at about a second each
    make programs PROGRAMS=1 SEED=17 ARGS="--nodes 3"    # repeat one of them on three nodes

A single query with a REFRESH cannot show that a batch misses its session's writes, or that a pool forgets its schema.
This package therefore writes whole sessions: writes, queries, DDL, settings, roles, resets and blocks, without any
REFRESH. Each runs by nine ways: psycopg's ``execute``, ``executemany`` with COPY, and pipelines; asyncpg's prepared
statements and batches; HTTP's ``args`` and ``bulk_args``; and PgBouncer in session and in transaction mode.

Rows, counts, SQLSTATEs and the final tables have to equal those of a loop of ``execute`` on PostgreSQL, apart from the
differences that ``tests/programs/comparison.py`` lists. The gate compares the ways without a pool with each other.
"""
