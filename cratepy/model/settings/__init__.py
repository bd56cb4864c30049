"""Defines the cluster and session settings: their names, defaults and valid values.

See ``cluster_settings.py`` and ``session_settings.py``. ``access_paths.py`` lists the optimizations that a session can
disable.
"""
