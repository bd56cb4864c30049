"""What a node tells those who watch it: metrics, traces, slow statements."""
