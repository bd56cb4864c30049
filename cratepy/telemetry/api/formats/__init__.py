"""Prints the JSON replies of Prometheus' HTTP API from Arrow batches."""
