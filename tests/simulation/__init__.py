"""Runs the production code with simulated time, network and disks. ``__main__`` lists the suites.

The simulation of coordination gives 3 to 9 nodes partitions, lost and duplicated messages, crashes, pauses and clock
drift, while ``checker.py`` checks the invariants. It then heals all faults and requires progress. Mutants that each
remove one rule must all be detected.

``make sim ARGS=replication`` simulates only the rules of replication for one shard. Without disks, tasks or messages, a
step takes about 12 µs, so ``SCALE=334`` runs a billion steps in a few hours.

``make sim ARGS=machines`` gives one of three machines a lasting fault, and requires progress meanwhile:

- A date that is wrong and jumps, also across restarts: Retention drops the expired rows and no others.
- An older image of a disk, alone or in a full restart: All nodes serve every acknowledged write.
- Thin links under a large write, read and recovery: No node leaves, no statement fails, and small ones stay quick.
- A slow or hung disk, or a cut between any two nodes: Within 30 seconds, two nodes serve every shard. The third serves
  too, or is not ready and refuses queries. It leaves at most once.
- Slow disks on most nodes: No node leaves, and no event loop waits for a sync.
"""
