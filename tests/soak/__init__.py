"""The life of one cluster by the steps of the manual, while real programs work and nodes are killed.

Run it with::

    make soak                                        # an hour, and six minutes for the setup and the restore
    make soak ARGS="--light"                         # fewer requests, for a slow or shared machine
    make soak ARGS="--minutes 14 --kills 4 --light"  # what make nightly runs
    make soak ARGS="--minutes 600 --default-caches"  # with the sizes of caches that users get

Some faults show only with time, or when a team follows several pages of the manual in a row. The soak therefore takes
one cluster through its life, and each step prints the pages that it follows. It needs the git history, and Debian's
``prometheus``, ``prometheus-alertmanager`` and ``pgbouncer``.

- Three nodes of release 0.6.0 follow the production checklist, with TLS and users. Prometheus scrapes and writes, two
  services use OpenTelemetry's SDK, three applications use PgBouncer, and rules notify Alertmanager. Simulated agents
  fill tables whose partitions go cold and expire within minutes.
- While these and the dashboards keep working, the cluster is upgraded, and gets indexes and a unique constraint. Then
  a user gets the profile ``postgres``, and the foreign keys that 0.6.0 only recorded are validated.
- The cluster gains a node, loses one for good, replaces it, decommissions one, and renews its certificates. The
  master's clock jumps a year ahead, and a node returns to an older image of its disk. Then two nodes are killed in
  turn, and the third stays up.
- All nodes are lost, and the last snapshot is restored on three others, where the same programs go on.

One application takes payments. The second is a bank, whose tellers move money between shards in transactions. They roll
some back, violate foreign keys, and close accounts that others are issuing cards for. Its large table of deposits is
updated as a whole and joined, in turn with and without a transaction. The third is a warehouse, whose workers compete
for the jobs of a queue, the last items of a shelf, and names. Its user never gets transactions.

The gate takes the bank and the warehouse alone through their migrations, the wrong clock and the older disk, and
``make test-long`` also through the upgrade. The wrong clock exists only within the node's process.

A run reports all its findings, and keeps the logs and the data if it has any. These checks judge it:

- Ledgers: Each acknowledged row is there once. Only those between the last snapshot and the loss may be missing.
  Samples are counted for each scrape, and compared with Prometheus' own storage.
- Bank: Each statement sees the same total. Each acknowledged commit is there, no refused one, and one without an answer
  is whole or absent. No row is an orphan, no lock stays after a step, and each join gives the computed result. All this
  holds in the restored cluster too.
- Warehouse: No job, item or name is given out twice, and no free item or name is refused. Each acknowledged write is
  there once, and no refused one. Lookups and searches find their rows through the indexes.
- Incidents: Each change comes with incidents in a metric, in the logs and in a table. Each fires once, and is resolved
  only after its end. Nothing else pages but the built-in alerts, not even a rule of ``deploy/alerts.yml``.
- Clients: No running node fails a query, and the applications get only errors that they may retry.
- Nodes: No check stays failed, no traceback is logged, and no needless file remains.
- Trends: The third node does not grow between the third quarter of the run and the last, beyond the bounds below.

The growth that is allowed:

- Memory without mapped files, at its lowest between two comparisons: 5 %.
- Blocks that Python has allocated: 3 %.
- Shard copies, threads, and files and descriptors for each copy: 25 %.
- The median time of a query: 50 %.
- The cluster's commit records, at their lowest within a few seconds: those of one commit.

Memory cannot be level before the caches are full, so the nodes run with small ones. Their allocators have the settings
that users get with a ``memory.limit`` of 4 GiB. Use a quiet machine with two cores, because senders that fall behind by
a minute or two find their partitions cold, which fails the run.

The soak departs from the checklist in a few more ways. Each node is one process without systemd, snapshots are taken
every few minutes, and the real programs' partitions cover an hour. Nodes are killed at a boundary of partitions, while
the new replicas have not started yet.
"""
