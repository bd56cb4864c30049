"""Implements the meaning of PromQL, as of Prometheus 3, over arrays: selection, functions, aggregations and operators.

Start with ``series``, which defines the data. Every function computes all steps of all its series at once, and changes
none of its arguments. Times are milliseconds. The source is Prometheus' manual, "Querying", and its engine's behaviour.
"""
