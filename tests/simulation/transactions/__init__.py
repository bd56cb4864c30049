"""Transactions on whole simulated nodes, with faults that aim at their commits.

Run it with::

    make sim-transactions                      # seeds 0 to 1,999, at about a second each; lists those that fail
    make sim-transactions SEED=500 HISTORIES=100
    make sim-transactions ARGS="--replay 17"   # with statements and logs

Clients move money between two tables in transactions, with inserts, deletes and savepoints, beside writers without
transactions. Each change also appends a unique word to its row. Audits by scans and by keys must contain whole commits,
all that were acknowledged or read before, and none that was reported as rolled back. So must restored snapshots. In the
end, no lock, pin, part or reserved memory may remain.

A history has only about 25 transactions, so its faults wait for a request of a commit or a pin. They are those of whole
nodes, and also full disks, and single requests that are late or lost. Scenes lead five nodes into the rarer races. Each
rule of commits and pins has a mutant, and the gate checks that a scene finds it. The tables have neither partitions nor
unique constraints.
"""
