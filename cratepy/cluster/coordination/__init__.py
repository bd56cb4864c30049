"""Elects the master and commits cluster states. The code is sans-I/O: it takes events and returns effects.

Start with `coordinator.py`, which handles elections, joins and leader checks; `leadership.py` adds what only the master
does. Together they provide liveness. `coordination_state.py` provides safety with six guarded handlers. The driver
persists, sends and applies the effects in order.
"""
