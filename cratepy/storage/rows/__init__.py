"""The in-memory forms of rows that all layers of storage exchange.

`tuple_rows.py` holds single rows as tuples, `ids.py` holds the ids of a large batch as an Arrow array, and `cells.py`
reads single values from Arrow arrays.
"""
