"""Tests that the work and memory of a statement grow no faster than the statement. `make costs` runs the long form."""
