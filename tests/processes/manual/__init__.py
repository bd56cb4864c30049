"""Tests the examples of the manual, the demo and the benchmarks."""
