"""The indexes that choose the rows of a table scan.

`interface.py` says what an index is asked and what it answers, and `order.py` lists the indexes in the order in which a
scan asks them. `series_conditions.py` and `range_tests.py` are shared by several indexes, and `notes.py` reports what
each did. Every other module is one index. See docs/architecture/indexes.md.

The oracle of an index is the same query with that index closed. ``pytest tests/corpus --close NAME`` runs the corpus
so. To compare a new index with a loop over the rows, add conditions to ``tests/execution/scan/test_indexes.py``.
"""
