"""Runs several nodes on one machine as one server, for ``cratepy start --processes``.

Start with `supervisor.py`. The supervisor imports only `layout.py`, `heartbeat.py` and `systemd.py`, so it stays small
and has no threads when it forks. The other modules run in the nodes. See docs/decisions/0023-processors.md.
"""
