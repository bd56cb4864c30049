"""Programs in which several sessions take turns on the same rows.

Run it with::

    make programs PROGRAMS=300 ARGS=--interleaved                    # on one node
    make programs PROGRAMS=1 SEED=17 ARGS="--interleaved --nodes 3"  # repeat one of them on three nodes

A session sees its own writes, which hides a statement that reads an old version of a row. In these programs, six
sessions on both protocols take turns with writes of every shape and queries by key. Each program runs twice: with plain
values, and with subqueries and joins of equal value. Both runs must give PostgreSQL's counts, returned rows and final
tables. Queries that scan are left out, because they may be stale. The gate uses one node, and ``make test-long`` also
three. Without PostgreSQL, both compare the runs with one session of cratepy.

The tables have simple keys, composite keys or partitions, and one of two values of ``refresh_interval``:

- Ten minutes: A statement that stores its result refreshes what it scans.
- 0: A write decides again on each row that has changed since the last refresh. No row of these programs comes to meet a
  scan's condition, because the scan could miss it.
"""
