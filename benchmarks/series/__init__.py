"""Measures the bytes and the processor time of time series, beside Prometheus, VictoriaMetrics and an earlier version.

``make bench ARGS=series`` runs everything. ``python -m benchmarks.series --help`` lists the parts and the options.
"""
