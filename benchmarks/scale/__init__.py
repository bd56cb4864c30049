"""Measures what more processes and more nodes gain, in processor time, so that a small machine can show it.

``make bench ARGS=scale`` runs every part at full size. ``python -m benchmarks.scale --help`` lists the parts and sizes.
"""
