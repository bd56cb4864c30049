"""Answers questions about expressions and plans, for both the compiler and execution.

The compiler asks while it plans. Execution asks again when it knows more, such as the values of parameters or the
current partitions. These two packages may not import each other, so what they share is here. Nothing here does I/O.

- May an expression be moved or skipped? ``volatility.py``, ``can_raise.py``
- Which values does a WHERE clause allow in a column? ``restrictions.py``, then ``bounds.py``
- Which partitions and shards can hold such rows? ``partition_pruning.py``, ``generated_partitions.py``,
  ``shard_pruning.py``
- Which partitions are old, and which sort first? ``partition_periods.py``, ``partition_order.py``
- How does a time bucket relate to its column? ``time_buckets.py``, ``time_conversions.py``, ``bucket_boundaries.py``,
  ``time_bounds.py``, ``span_conditions.py``
- Can a correlated subquery become a join? ``dependent_join.py``, ``subquery_effects.py``, ``row_order.py``
"""
