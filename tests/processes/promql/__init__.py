"""Tests PromQL and Prometheus' HTTP API."""
