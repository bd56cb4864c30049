"""Additions to Python's libraries: dataclasses that load quickly, thread-safe msgspec decoders, and nested comments."""
