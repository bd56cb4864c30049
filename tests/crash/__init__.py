"""Tests that a shard survives crashes, killed processes and corrupted files.

The harnesses use only the shard's public interface, and inject faults below it or from outside its process.

A workload mixes all kinds of writes and maintenance. It runs once, and the disk image before each call is kept. Each
combination of a call and a kind of power loss then costs only one recovery. The harness adds these variations:

- Recoveries are interrupted too, up to three levels deep, and the shard is written to again.
- The process is killed while the machine keeps running, and the power fails later. What the next process found may then
  not be durable.
- Translog records are aligned with sectors, so that whole old records can reappear after new ones.
- Calls fail with EIO or ENOSPC: once, for a while, or permanently.
- One workload in ten runs again with four writers, the committer and maintenance on separate threads, with images taken
  at arbitrary moments.

A failing history prints its steps and its name, and ``make crash-sim REPLAY=name`` runs it alone.

Mutants test the harness itself. For example, one skips a directory sync, and another acknowledges before the sync. Each
is caught within a few hundred histories.

For transactions, a whole simulated node loses power during each sync of a commit, and again during each sync of its
recovery. The commit must then be whole or absent.

``make crash-kill`` sends SIGKILL to real processes on real files, at random times and at system calls that ``strace``
selects. It also kills a whole server under load, while each sync is slowed down and readers ask for the rows that are
being written. Every row that was acknowledged or read must exist afterwards, exactly once, and no transfer may be
split.

``make bit-flips`` changes every byte of every file of two small shards. It also zeroes blocks, and truncates and
extends files. Each time, either the shard raises ``ShardFailed`` and names the file, or all results must be correct.

One kind of corruption is *not* detected. If the end of the newest translog is truncated or zeroed, it looks like a torn
tail, and its rows are lost even if they were acknowledged. A changed byte is detected after a clean shutdown, and
always below the last ``synced`` offset.
"""
