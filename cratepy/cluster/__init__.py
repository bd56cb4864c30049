"""Maintains the cluster state and connects the nodes of a cluster.

Decisions are made by pure functions and state machines; thin drivers run them on trio. Start with `service.py`, which
wires the components together and is the interface that the rest of a node uses.

- `coordination/` elects a master and publishes cluster states; `driver.py` runs it.
- `metadata/` applies commands to the cluster state, and `allocation/` assigns shard copies to nodes.
- `health/` decides whether this node is fit to be a member.
- `clocks/` compares the clocks of the machines, and gives the time by which things expire.
- `state/` persists the cluster state.
- `discovery/` finds other nodes, and `transport/` carries requests and streams between them.
"""
