"""Keeps the uncommitted rows and the row locks of transactions, in the memory of a primary."""
