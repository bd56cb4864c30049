"""Measures small queries and small writes, and how much their cost depends on the way they are written.

``make bench ARGS=requests`` runs everything. ``python -m benchmarks.requests --help`` lists the parts and the options.
"""
