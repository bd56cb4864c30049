"""Measures the storage and the queries of spans, beside Jaeger with its Badger storage."""
