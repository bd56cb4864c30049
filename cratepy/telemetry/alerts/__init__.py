"""Evaluates alerting and recording rules, keeps their state on all nodes, and sends alerts to receivers."""
