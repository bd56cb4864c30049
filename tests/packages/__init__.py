"""Checks for ``make packages``. They are too slow for every run, so the files are not named test_*."""
