"""Geospatial functions.

``functions.py`` declares them, ``shape_relations.py`` decides whether shapes intersect or contain each other,
``shape_kernels.py`` does so for a column of points, and ``area.py`` measures shapes.
"""
