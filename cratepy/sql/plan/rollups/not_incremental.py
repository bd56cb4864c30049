"""Defines the exception that says why the query of a materialized view is not a rollup."""

from __future__ import annotations


class NotIncremental(Exception):
    """A query cannot be maintained bucket by bucket. The message says why."""
