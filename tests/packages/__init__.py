"""``make packages``: too slow for every run, so the files are not called test_*."""
