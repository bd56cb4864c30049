"""Benchmarks, with one runnable script for each performance claim. ``python -m benchmarks`` runs them all.

Every figure is a ratio against a baseline measured in the same run. Machines differ and are noisy, so absolute times
say little, while ratios within one run carry over.
"""
