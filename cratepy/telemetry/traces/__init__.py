"""Reads spans as traces, for Jaeger's query API and for the console.

``routes`` finds the endpoint. ``jaeger_api`` and ``console_api`` read its parameters and shape its reply, and both get
their rows from ``queries``, which runs ordinary statements in the user's session.
"""
