"""Gives a node one verdict on its health, from its lease, its disk and the peers that it reaches.

`disk_probe.py` and `peer_silence.py` measure, and `peer_reports.py` asks other nodes how they are. `disk_limits.py`
says how slow a disk may be, and `broken_links.py` which of two nodes leaves if they cannot reach each other. Start with
`monitor.py`, which combines them. See docs/architecture/coordination.md#health.
"""
