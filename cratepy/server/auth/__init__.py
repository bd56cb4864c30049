"""Authenticates clients: host-based rules, passwords, JSON Web Tokens, client certificates and the initial user.

Start with ``authentication``, which both protocols call. ``host_based`` chooses the method for a client.
"""
