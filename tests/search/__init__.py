"""Tests of ``search`` and of the words of logs."""
