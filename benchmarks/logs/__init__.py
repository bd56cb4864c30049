"""Measures what a log record costs to write and to find, beside VictoriaLogs.

``python -m benchmarks.logs --help`` lists the parts and the options.
"""
