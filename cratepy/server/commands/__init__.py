"""Subcommands of the command line that run no node."""
