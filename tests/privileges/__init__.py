"""Tests privileges by their effect: unprivileged users run every kind of statement, and nothing changes or leaks."""
