"""Measures panels and an objective over a month of samples, beside VictoriaMetrics.

``python -m benchmarks.month --help`` lists the options.
"""
