"""Looks for races between threads, and for clients that fill or overload a node.

Run it with::

    make stress ARGS="--only races"                # five minutes on one node
    make stress ARGS="--nodes 3 --seconds 1800"
    make stress ARGS="--seed 7 --load 4"           # the same batches, beside four busy processes; the timing varies

These nodes switch threads after a microsecond and at every garbage collection. Clients write over all protocols at
once, with a new key in each batch, while dashboards read and tables come and go. The run ends, and keeps its logs and
data, if a node logs a traceback, a request fails for good or hangs, or an acknowledged row is missing.

The second test has idle and slow clients::

    make stress ARGS="--only connections"                                 # about ten minutes
    make stress ARGS="--only connections --crowds idle --commit 006f5d27" # some crowds, against an earlier version

Crowds of clients stall in the middle of requests, send too much, or do not read their replies. The node must stay
within a ``memory.limit`` of 512 MB, go on serving others, and release the crowd's memory afterwards. The gate runs two
crowds that mix the routes, and the long form six.

The third overloads a node::

    make stress ARGS="--only overload"   # about two minutes, on a quiet machine

This test measures a node's best rate of log records, and then offers five times that from 400 senders with a timeout of
two seconds. It fails if an acknowledged row is lost, or if the node collapses: it stores less than a third of its best
rate, or another user's small queries are not answered. The rate and the delay depend on the machine, so their aims
belong to a benchmark. The gate overloads the same admission on a simulated clock.
"""
