"""Tests imports, exports and foreign tables."""
