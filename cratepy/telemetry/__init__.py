"""Metrics, logs and traces on top of the SQL database. Everything here runs ordinary statements in a user's session.

``decoders`` turn what agents send into rows, and ``ingest`` inserts those. ``api`` serves Prometheus' HTTP API, and
``alerts`` evaluates rules. Only ``server`` imports this package.
"""
