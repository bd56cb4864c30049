"""What the tests, the demo and the benchmarks share. It is not installed with cratepy.

``processes`` starts nodes and clusters on loopback; start reading there. ``fork_server`` makes their start cheap.
``installs`` starts them from a plain installation, which ``environments`` makes. ``postgres`` starts a PostgreSQL
server to compare with, ``flights`` provides the sample data, and ``answers`` fetches and compares query results.
"""
