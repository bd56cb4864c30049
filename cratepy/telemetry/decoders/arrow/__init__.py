"""Reads the Arrow IPC streams that clients send to a table."""
