"""The storage side of replication, peer recovery, resizes and subscriptions.

Start with `replication.py`, then read `follower.py`, which applies a primary's operations on a replica. `incoming.py`
receives files, and `change_feed.py` reads the changes that resizes and subscriptions copy.
"""
