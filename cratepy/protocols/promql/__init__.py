"""Prometheus' notations that the core needs too: durations and times, numbers, and the alerts that receivers get."""
