"""Measures the main job: metrics and logs flow into partitioned tables while dashboards query the newest hours.

``python -m benchmarks.machine_data --help`` lists the options for shorter runs.
"""
