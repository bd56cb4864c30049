"""Serves Prometheus' HTTP API. A request becomes SQL statements of the user's session.

``routes.py`` lists the paths. A starting node imports only that module.
"""
