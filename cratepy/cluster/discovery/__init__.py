"""Finds the other nodes of a cluster and bootstraps a new cluster.

Start with `discovery.py`. `seeds.py` supplies the first addresses to try (from settings, a file, `srv.py` or `ec2.py`),
and `bootstrapping.py` chooses the first voting configuration.
"""
