"""Tests the supervisor of background tasks, and that every loop of a node runs under it."""
