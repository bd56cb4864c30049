"""Concurrent workers that compete for rows, for the simulation of whole nodes and for real nodes under faults.

Run it with::

    make sim ARGS=workers                                       # 200 histories; SCALE=1 runs two
    .venv/bin/python -m tests.simulation workers-replay 17 30   # replay seed 17, with statements and logs

Several workers change the same row at once, with every shape of statement, while nodes fail and the table is resized.
They run on whole simulated nodes and in ``make chaos``. The gate also runs them on PostgreSQL, to show that they demand
no more than READ COMMITTED gives. These are the invariants, each with the workers' change:

- A job is claimed once: Set the owner if there is none. Update or delete the first free job of a queue.
- Stock is never negative, and adds up: Subtract an amount if enough is left.
- No increment is lost: Add an amount.
- The newest version wins: Store a version if it is higher.

A change also appends a unique word to its row, so a ledger can repeat the changes in their order, including those whose
outcome is unknown (SQLSTATE 40003). Any other error must have no effect. A read by key in any plan has to see every
acknowledged change, unless it warns that it may not. A write may count no row only if its condition fails. Each
statement changes at most one row, and the table has a simple key and no partitions.
"""
