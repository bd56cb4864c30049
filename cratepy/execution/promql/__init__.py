"""Executes the operator ``SeriesEvaluation``: reads series from scans, and evaluates PromQL over their arrays.

A host's panel has a few hundred samples, so nearly all of its time is fixed cost. The panels of a dashboard therefore
share what they have in common, even between plans: the ends of the period (``plan_analysis.time_arithmetic``), the
partitions that it leaves, the posting list of the host, and the printed times of the steps. The labels of up to 32
series stay dictionaries, because starting one of Arrow's kernels takes longer than Python needs for all of them.

A dashboard is slowest when it is first opened, and while a head or a segment of logs is being written. These are the
causes and their remedies:

- Each shape of a panel has to be compiled: Metrics share a plan, unless their names choose the tables, and panels of
  one shape wait for one compilation. A query with several scans goes to a thread before it is planned, and not halfway
  through.
- The samples of a head that nobody has searched are not sorted: Such a head is still refreshed once a minute.
- The labels of such a head have no codes: A refresh codes the metric, ``instance``, ``job`` and ``host`` until queries
  show what they test.
- The thread that writes a head, indexes logs or merges competes for the interpreter's lock: It stands still for up to
  250 ms at once, from a dashboard's first panel to its last, though for no larger share of its time than other threads.
- A panel needs a refresh while a head is synced, and then finds its samples packed: Refreshes go on, and the writer
  unpacks the queried metrics.
- A table grows, or its statistics arrive from another node: A selector that names a metric and a host is planned as a
  small query without either, so its plan is kept.

A small query runs on the event loop. Small and large panels share a plan, so its previous execution predicts little.
Instead, a query estimates its work once it has found its runs, and moves to a thread then if it must. A stale shard
says nothing about the query's size, so a thread refreshes that shard, and the query then stays on the event loop.

Rejected alternatives: Handing finished parts to the thread would mean keeping and validating them outside any job,
because the repetition may see a later refresh.

Compiling the expression into closures would save a fifth of a panel's time, but would be a second evaluator. A result
that is not Arrow would save a twentieth, but could not come from another node.
"""
