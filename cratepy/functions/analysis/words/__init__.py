"""Knows what a word is in each script and language: its spellings, its boundaries, its stem, and the stop words.

These are the rules of version 2 of the analyzers. Indexes depend on them, so any other result needs a new version.
"""
