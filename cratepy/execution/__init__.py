"""Executes planned statements: queries, writes, commands, and the import and export of external data.

Start with `service.py`, the entry point of the server. `jobs.py` tracks running statements, `fast_path.py` handles
short statements on the event loop, and `plan_executor.py` dispatches every statement that is not a query.
"""
