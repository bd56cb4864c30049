"""Converts between bytes and messages for the PostgreSQL, HTTP and node-to-node protocols.

The code is sans-io: nothing here opens a socket or reads a clock. Each protocol has a sub-package: ``postgres/``,
``http/`` and ``node/``. ``decoding/``, ``log_reader/`` and ``promql/`` have what the core shares with telemetry.
"""
