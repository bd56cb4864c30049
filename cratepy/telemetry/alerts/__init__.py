"""Evaluates alerting and recording rules, keeps their state on all nodes, and sends alerts to receivers.

Groups of rules and receivers are catalog objects, like functions. ALTER sends the definition that it has read along
with the new one, so that it cannot undo a concurrent change. A group's state belongs to its id. A replacement keeps
that id, unless the new owner may read less than the old one.

A node writes the file ``rules/<id>`` when alerts, deliveries or the definition have changed, and otherwise at most once
a minute, so that a restart has little to evaluate again. The file has a CRC-32 and the state as MessagePack. A damaged
one is ignored, and a failed write is repeated. A change is therefore lost only if all nodes that have it stop before
any could save it. The state has only a short history, because each evaluation sends it to every node. The series
``ALERTS`` keeps the long history.

The built-in alerts about a group are part of its state, and are delivered like its own. The alert that no rule runs
cannot rely on that, so ``telemetry.alerts.watchdog`` sends it directly.
"""
