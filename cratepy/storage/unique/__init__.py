"""Enforces the unique indexes of a shard on its primary. Start at ``checks``, or at docs/architecture/unique.md."""
