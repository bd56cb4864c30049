"""Transactions on whole simulated nodes, with faults that aim at their commits."""
