"""Low-level helpers of the storage layer: the file system interface, hashing and checksums.

Start with `filesystem.py`, which every durable operation goes through.
"""
