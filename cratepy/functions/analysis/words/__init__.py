"""Knows what a word is in each script and language: its spellings, its boundaries, its stem, and the stop words.

These are the rules of version 2 of the analyzers. Indexes depend on them, so any other result needs a new version.

Tests pin the tokens of each version, and the libraries of stemmers and dictionaries are pinned too. Python's own tables
are not: another Python can change the tokens of the characters that Unicode has added since its version 14.
"""
