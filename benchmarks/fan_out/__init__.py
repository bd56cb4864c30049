"""Measures what the same small requests cost on three nodes and on eight processes, compared with one process."""
