"""The HTTP endpoints to which agents send data, for tables that create and extend themselves.

``server.http.routes`` lists the endpoints, and each protocol has a module. ``endpoint.py`` is what they have in
common: admission, decompression and statuses. ``writer.py`` and ``tables.py`` turn decoded batches into statements of
the user's session. See decision 0056.
"""
