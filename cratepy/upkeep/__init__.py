"""The scheduled work that looks after tables, by running statements as a user would.

``retention`` expires and moves partitions, ``views`` refreshes materialized views and rollups, and ``backups`` runs
snapshot policies.
"""
