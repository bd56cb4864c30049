"""CrateDB as the source of an import. Its rows pass through this process as the JSON of the HTTP API.

``catalog`` reads what the cluster has, ``move`` creates it, and ``rows`` copies and compares the rows.
"""
