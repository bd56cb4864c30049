"""Expands the Go templates in the labels and annotations of alerts, as Prometheus does."""
