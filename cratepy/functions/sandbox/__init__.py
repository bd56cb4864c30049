"""Runs the functions that users write, in processes that can do nothing but compute."""
