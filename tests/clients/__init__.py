"""Drivers, ORMs and tools as their users run them."""
