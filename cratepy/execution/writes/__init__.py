"""Executes INSERT, UPDATE and DELETE: builds rows, sends them to their primaries, and acknowledges them once durable.

Start with `write_service.py`. `inserts.py` and `update_delete.py` execute the statements, `rows/` turns their values
into complete rows, and `routing/` delivers the rows to shards. `batches/` writes the Arrow batches of agents.
"""
