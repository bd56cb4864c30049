"""Runs whole client programs by every way into cratepy, and compares them with each other and with PostgreSQL."""
