"""Defines the cluster state, the commands that change it, and the pure functions that answer questions about it.

Start with ``state.py`` and ``commands.py``. ``routing.py`` maps a row to its shard, and ``copy_selection.py`` chooses
the shard copies that a query reads.
"""
