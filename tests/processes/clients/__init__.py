"""Tests drivers, the Python interface, the shell and the console, and clients that misbehave."""
