"""Tests the searches in which filters, MATCH and knn_match share one selection of rows."""
