"""The head of series: the form in which a write buffer keeps fresh samples, with the labels of a series stored once.

Start with `series_head.py`. `series_keys.py` says which tables have a head, `series_numbers.py` numbers the series, and
`time_bounds.py` proves that a sample is new without a lookup. Scans read a range of the head as a sorted segment
(`head_segment.py`) with a directory of series (`head_directory.py`, `label_index.py`).
"""
