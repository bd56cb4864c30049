"""The web console. ``src`` has its sources, ``static`` has what ``make console`` builds from them, and ``serving``
serves those files.
"""
