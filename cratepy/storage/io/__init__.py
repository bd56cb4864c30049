"""Low-level helpers of the storage layer: the file system interface, hashing, checksums and row routing.

Start with `filesystem.py`, which every durable operation goes through.
"""
