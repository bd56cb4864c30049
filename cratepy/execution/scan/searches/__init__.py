"""Runs the scans in which filters, MATCH and ``knn_match`` narrow one selection of rows. Start with `reading.py`.

Every way to find the best rows of a search is here:

* :mod:`top_k` merges the shards' best hits without the engine, for ``ORDER BY _score DESC LIMIT 10`` without a filter.
* :mod:`best_scores` asks for more and more hits, until enough of them have passed a filter.
* :mod:`first_rows` serves ORDER BY a column.
"""
