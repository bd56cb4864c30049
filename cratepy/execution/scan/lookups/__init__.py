"""Finds the rows of a scan in sorted indexes, and fetches them one by one. Start at :mod:`.few_rows`."""
