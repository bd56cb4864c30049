"""HTTP/1.1 and CrateDB's ``/_sql`` endpoint.

``requests.py`` parses bytes into requests, ``statements.py`` reads the SQL and arguments from a body, and
``replies.py`` encodes results as JSON. ``arrow_results.py`` has the types of results that are sent as Arrow.
"""
