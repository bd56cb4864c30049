"""Refreshes materialized views, on request and on their schedules, by running SQL statements as their owners."""
