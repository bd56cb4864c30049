"""Decodes OpenTelemetry's protocol, over HTTP and over gRPC. ``decoder.py`` is the entry point."""
