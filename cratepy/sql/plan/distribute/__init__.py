"""The physical planner, which cuts an optimized operator tree into phases on nodes and connects them with exchanges.

Start with ``physical.py``, then ``fragments.py``. ``aggregations.py`` and ``joins.py`` decide where those operators
run, and ``placement.py`` chooses the nodes that read each shard.
"""
