"""Measures PromQL queries over six hours of 20,000 counters, beside Prometheus and VictoriaMetrics.

Start with ``report``. The servers are those of ``benchmarks.series``.
"""
