"""Tests clusters whose nodes join, stop and fail, and whose shards move."""
