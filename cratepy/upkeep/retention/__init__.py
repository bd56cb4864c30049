"""Expires, compacts and moves the partitions of tables. Start with ``retention_schedule``."""
