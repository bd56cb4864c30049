"""The HTTP interface: ``/_sql``, blobs, uploads, health checks and metrics.

``listener`` accepts clients. Start reading with ``connection``, which routes requests and writes replies.
"""
