"""The head of series: the form in which a write buffer keeps fresh samples, with the labels of a series stored once.

Start with `series_head.py`. `series_keys.py` says which tables have a head, `series_numbers.py` numbers the series, and
`time_bounds.py` proves that a sample is new without a lookup. Scans read a range of the head as a sorted segment
(`head_segment.py`) with a directory of series (`head_directory.py`, `label_index.py`).

A series is identified by its id together with a *fingerprint*, which is a hash of its columns. If a metric of OTLP
changes its description, for example, its series therefore get new numbers. Rows that no longer fit the head after an
ALTER TABLE stay ordinary rows until the next head begins.

Rejected alternatives: Storing late samples as ordinary rows would turn a batch into two records of the translog, of
which a crash could keep one. An index of the head's keys would take 8 to 16 bytes for each row, for lookups that are
rare. Pages of samples for each series would be quicker to read, but every write would maintain them, and a late sample
would have no place. In the order of arrival, one series would lie in a hundred blocks.
"""
