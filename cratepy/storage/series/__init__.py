"""Offers the rows of shards as series, wherever they are stored. :mod:`cratepy.storage.series.reader` is the way in.

PromQL uses only ``reader``, ``selectors``, ``runs``, ``sample_rows``, ``label_texts`` and ``list_keys``. SQL's scans
share the search of the directories.
"""
