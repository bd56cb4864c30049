"""Builds and searches the graphs of vector indexes. These modules work on matrices, and know nothing of segments."""
