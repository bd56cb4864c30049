"""Tests values and their types, from the client to the disk and back."""
