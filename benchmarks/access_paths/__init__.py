"""Measures each access path, open and closed, on the work that it exists for."""
