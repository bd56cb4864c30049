"""Geospatial functions.

``functions.py`` declares them. ``points.py`` measures distances, and ``area.py`` shapes. ``shape_relations.py`` decides
whether shapes intersect or contain each other, and ``shape_kernels.py`` does so for columns, after ``boxes.py`` has
ruled out most pairs. ``date_line.py`` splits shapes, and ``outlines.py`` finds polygons that cross themselves.
"""
