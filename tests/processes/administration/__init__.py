"""Tests users, logins, settings and monitoring."""
