"""Privileges by effect: users without a privilege run every kind of statement, and nothing changes or shows."""
