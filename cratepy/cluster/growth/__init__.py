"""Decides how many shards the tables with ``auto_shards`` get. All modules are free of I/O.

`loads.py` turns the nodes' counters into loads, `sizing.py` turns a load into a number of shards, `pacing.py` watches a
resize, `future_records.py` notes senders whose clocks are ahead, and `planner.py` makes commands of all that.
See docs/decisions/0142-shards-follow-the-load.md.
"""
