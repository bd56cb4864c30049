"""Simulates one half-broken machine among three. Start with ``history.py``."""
