"""Compares the clocks of the machines, so that nothing is deleted on the word of a wrong one."""
