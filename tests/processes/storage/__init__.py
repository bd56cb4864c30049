"""Tests what happens to stored rows: merges, partitions, retention, snapshots and full disks."""
