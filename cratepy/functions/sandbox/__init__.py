"""Runs user-defined functions in sandboxed processes that can only compute.

Start with ``calls.py``, which converts arguments and results. ``processes.py`` pools the processes, and ``worker.py``
is the program that runs in them.
"""
