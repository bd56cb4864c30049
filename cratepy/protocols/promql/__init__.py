"""The formats of Prometheus' HTTP API: the parameters of its requests, and the JSON of its replies."""
