"""Runs query plans across nodes: their phases, the state of each execution, and the exchange of rows between phases.

Start with `queries.py`, which executes a plan on the handler node, and `phases.py`, which runs one node's phases.
`remote_nodes.py` and `remote_execution.py` are the two ends of the protocol in `messages.py`, and `exchange.py` moves
the rows.
"""
