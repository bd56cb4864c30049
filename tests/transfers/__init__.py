"""Transfers between accounts and their audits, for the simulation, the crash tests and the chaos runs."""
