"""Time, tasks, threads and the operating system, as all other packages use them.

Start with ``clock``, which tests replace, and ``background``, which runs a node's background tasks.
"""
