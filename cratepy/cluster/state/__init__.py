"""Persists the current term and the accepted cluster state in the node's data directory.

Start with `state_log.py`, the on-disk format. `diff.py` computes the state diffs that are logged and published,
`state_saver.py` runs the writes on a thread, and `node_directory.py` owns the directory lock and the node id.
`tools.py` has the offline recovery operations.
"""
