"""Declares the node, cluster, table and session settings: their names, types, defaults and descriptions.

Each of the four scopes has a module of :class:`cratepy.model.settings.declarations.Setting` records.
``access_paths.py`` lists the optimizations that a session can disable.
"""
