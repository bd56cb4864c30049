"""The demo: three nodes on loopback, the New York flights of 2013, and a tour of queries over both protocols.

Tests and benchmarks also use it, because they need the same processes and data.
"""
