"""Stores snapshots in repositories.

Start with `layout.py`, which describes what a repository contains. `object_store.py` is the interface to the storage,
implemented by `directories.py` and `remote.py`. `transfer.py` copies shard files, and `cleaning.py` removes those that
no snapshot needs, under the protection of `claims.py`.
"""
