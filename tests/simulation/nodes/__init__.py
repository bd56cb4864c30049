"""Simulates everything below three complete nodes.

Run it with::

    make sim ARGS=nodes                        # 600 histories; SCALE=1 runs six
    make sim ARGS=nodes-mutants                # rules that are broken on purpose
    .venv/bin/python -m tests.simulation nodes-replay 17 30   # replay seed 17 for 30 s, with the nodes' logs

The nodes run in one process, with the product's own cluster service, transport, execution, shard store, sessions and
compiler. All randomness comes from one seed, so a history can be replayed exactly, even in another process.

A frozen node runs no task, while its clock goes on. Connections have delays, limited bandwidth, partitions, silence,
and resets that one side or both notice. Disks lose unsynced data, partially and in any order. One thread runs until it
blocks or waits for the disk, and then any thread may continue. A fragment of the engine takes no simulated time.

Clients append words to rows and read them back, while nodes fail, shards move, and tables are resized and restored.
Every text that a client reads, by key or by a scan without a refresh, must contain each acknowledged word exactly once,
and no rejected one. At all times, every operation up to a primary's global checkpoint must be in the log of every
in-sync copy. A restored row must have every write that was acknowledged before its snapshot. Within a simulated minute
after the last fault, all copies must be in sync and hold the same rows. Full-text indexes and the measuring of disks
are left out.

A *mutant* is a rule that we break on purpose, to show that the simulation would notice. Random histories rarely reach a
few races, so scripts lead the nodes into those.
"""
