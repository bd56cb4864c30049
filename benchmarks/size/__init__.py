"""Measures questions about the metrics of a Kubernetes cluster, after a restart and with small caches.

``python -m benchmarks.size --help`` lists the parts and the options.
"""
