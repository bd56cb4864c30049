"""Reads and writes protobuf messages within a request's memory, for Prometheus, OTLP and Loki."""
