"""Tests the in-memory forms of rows and ids."""
