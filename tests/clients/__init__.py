"""Tests that run real drivers, ORMs and tools against a node."""
