"""What a decoder of rows shares with the SQL core: the batches that it returns, and the memory that it may take.

The decoders themselves are in :mod:`cratepy.telemetry.decoders`. Start with ``batches``.
"""
