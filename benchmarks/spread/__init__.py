"""Measures what more machines gain for large queries: one node's processor time divided by the busiest node's.

On separate machines, a query cannot end before its busiest node has. That *gain* is therefore an upper bound, which
leaves out the network and all waiting. The part ``pinned`` includes the waiting.
"""
