"""Applies commands (DDL, settings, roles, snapshots and so on) to the cluster state on the master.

Every module is a set of pure functions from a state and a command to the next state. Start with `commands.py`, which
dispatches each command to the module for its subject.
"""
