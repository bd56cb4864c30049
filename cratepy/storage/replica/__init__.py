"""The storage side of replication: reading a primary's translog, applying it on a replica, receiving files during peer
recovery, and the change feed for resizes and subscriptions. Start with `replication.py`, then read `follower.py` and
`global_checkpoint.py`.
"""
