"""Tests the protocols of agents and log shippers."""
