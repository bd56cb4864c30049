"""Geospatial functions.

``functions.py`` declares them, ``shape_relations.py`` decides whether shapes intersect or contain each other, and
``shape_kernels.py`` has the vectorized versions.
"""
