"""Generates the pages of docs/reference from the registries. A node computes their examples."""
