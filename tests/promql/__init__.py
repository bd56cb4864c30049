"""Generates random samples and PromQL queries, for ``tests/processes/promql/test_promql_comparison.py``.

The reference is Debian's Prometheus 2.42, and cratepy follows Prometheus 3. Nothing is generated on which the two
versions differ; each module says how it avoids that. ``tests/functions/promql`` covers those cases.
"""
