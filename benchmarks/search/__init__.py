"""Compares the processor time of searching texts, vectors and places with that of an earlier release."""
