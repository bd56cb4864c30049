"""Executes the operator ``SeriesEvaluation``: reads series from scans, and evaluates PromQL over their arrays."""
