"""Tests writes and changes of a table's schema."""
