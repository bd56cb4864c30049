"""The state that the writer, the maintainer, the merger and the readers of one shard copy share.

Start with `shard_core.py`, which holds the locks and gives their order. Each other module owns one part of the state.
"""
