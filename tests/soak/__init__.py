"""An hour of ordinary life on three nodes, one of which is killed every ten minutes."""
