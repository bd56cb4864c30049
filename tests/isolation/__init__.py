"""Interleaves the blocks of several sessions, and compares their waits, errors and rows with PostgreSQL's.

Run it with::

    make isolation                                          # 500 seeds on one node
    make isolation SEED=17 SEEDS=1 ARGS="--nodes 3"         # repeat one of them on three nodes

A schedule merges the blocks of several sessions. PostgreSQL plays it first, and cratepy must then wait at the same
steps, and give the same rows, counts and SQLSTATEs. Both servers are asked who waits, so the speed of the machine does
not matter. A failure prints a shrunk schedule. Each seed has three, whose kinds say what the sessions do:

- ``blocks``: They read, lock and write a few rows in every way, with savepoints, errors and lost connections.
- ``references``: They change the parents, children and keys of a random graph of foreign keys.
- ``migrations``: One fails in a block of DDL and runs it again, and another reads the catalogs and the rows in between.

Steps are removed if their outcome would depend on timing or on the order of rows. A statement that fails on one of
several rows may report any of them, before or after its wait. The gate also plays directed schedules, and its long form
checks that two mutants are found.
"""
