"""Injects faults into real nodes while clients work.

Run it with::

    make chaos                               # 100 rounds: about 40 minutes on two processors
    make chaos ROUNDS=20 SEED=7              # repeat the same faults; their timing varies
    make chaos ARGS="--kinds frozen wiped"   # only these faults
    make chaos ARGS="--processes 1"          # every machine starts with one process
    make chaos ARGS="--closed-paths all"     # the clients' sessions use no access path but key_reads
    make chaos ARGS="--without subscriber"   # leave out the subscriber, or the snapshot policy

Five machines run in network namespaces, each with its own small file system. Three of them start with two processes.
This needs root, ``iproute2`` and ``iptables``. Each round injects one fault, and sometimes a second one during the
first:

- ``killed`` ``two_killed`` ``all_killed`` ``frozen`` ``restarted``: kill -9; SIGSTOP and SIGCONT; a rolling restart
  with SIGTERM.
- ``isolated`` ``halves`` ``deaf`` ``mute`` ``bridge`` ``ring`` ``slow``: One-way and two-way network partitions, and
  slow links that lose packets.
- ``full_disks`` ``wiped``: Two completely full disks; a node that returns without its data while all other copies are
  in sync.
- ``moved`` ``replicated``: A relocated shard copy; a changed number of replicas.
- ``process_killed`` ``process_frozen`` ``supervisor_killed`` ``resized_machine``: Faults of one process of a machine or
  of its supervisor, and a restart with another number of processes. The other kinds hit whole machines.

Clients read, write, and compare and set through any node. A checker verifies for each row that a single copy could have
given the same answers. Any error other than SQLSTATE 40003 must mean that the statement had no effect. Finally, each
copy in turn is made the only one of its shard, and all must have the same rows.

Other features run during the same faults, each with a check of its own: new columns, resizes, rewrites, retention, cold
partitions, remote write, rollups, competing workers, clients that race for unique names, transfers, and a subscriber.
No shards are created during a ``wiped`` round, because a new shard has a single copy for a moment. A run fails unless
each check has passed at least once.

Every successful snapshot is restored into another cluster, and must have all that was acknowledged before it began.
Meanwhile the object store refuses requests, loses replies, omits names and damages bytes.

A failure prints its seed and the faults so far, and keeps the logs and the history of the affected rows.
``tests/chaos/test_jepsen.py`` is the short form in the gate, on three nodes without namespaces. It has no rewrites,
retention, object store, policy or subscriber.
"""
