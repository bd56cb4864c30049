"""Tests the checks that a write goes through."""
