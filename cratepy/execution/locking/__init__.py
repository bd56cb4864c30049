"""Runs the queries that lock their rows: SELECT with FOR UPDATE or another locking clause."""
