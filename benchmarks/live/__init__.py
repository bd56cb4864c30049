"""Measures a normal day: dashboards, rules and searches, while samples and log lines arrive at their real pace.

docs/reference/performance.md has the results, and benchmarks/README.md the method and the options.
"""
