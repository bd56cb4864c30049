"""Concurrent workers that compete for rows, for the simulation of whole nodes and for real nodes under faults."""
