"""The server side of the PostgreSQL wire protocol: startup, simple and extended queries, portals and COPY.

``listener`` accepts clients. Start reading with ``connection``, the general message loop. ``fast_path`` and ``batches``
speed up the common message sequences. The encoding of messages is in ``cratepy.protocols``.
"""
