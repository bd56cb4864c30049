"""Moves partitions to repositories and back. Start with `cold_service.py`.

The rules of a move are in :mod:`cratepy.cluster.metadata.cold_moves`, and reading is in :mod:`cratepy.storage.cold`.
"""
