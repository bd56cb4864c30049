"""Runs the scans in which filters, MATCH and ``knn_match`` narrow one selection of rows. Start with `reading.py`."""
