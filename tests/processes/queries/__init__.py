"""Tests the answers of queries, and the work that they take."""
