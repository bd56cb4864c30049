"""Decides how many shards the tables with ``auto_shards`` get. All modules are free of I/O.

`loads.py` turns the nodes' counters into loads, `sizing.py` turns a load into a number of shards, `pacing.py` watches a
resize, `future_records.py` notes senders whose clocks are ahead, and `planner.py` makes commands of all that.
See docs/architecture/replication.md#resizing.

The load is counted in rows, series and bytes, which shards know anyway. Processor time would include queries, but
cannot be attributed to shards. Only decisions enter the cluster state, so a new master measures for a minute before it
decides anything. Changing only the next partition would leave a monthly one overloaded for weeks.

The ids of log records depend on the number of shards, and a retry must get the same ids. A table therefore remembers
from which time on each number applies. That time lies two minutes ahead, so that every node knows it before a record
needs it. If a sender dates its records in the future, the two minutes count from its latest record.
"""
