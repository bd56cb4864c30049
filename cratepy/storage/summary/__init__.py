"""Summarizes the rows of an idle shard copy, so that lists of names and searches can rule it out without waking it."""
