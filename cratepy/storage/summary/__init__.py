"""Summarizes the rows of an idle shard copy, so that lists of names and searches can rule it out without waking it.

- The digests are hashes of the set of series: without the values of labels, with those of each single label, and with
  all. Of the copies whose digests for a list are equal, one is read (``execution.scan.listed_copies``). New pods each
  day do not change the digest for the names of metrics.
- The words of logs are a sorted list of fingerprints, of which a search reads one page. A copy that lacks a required
  word is skipped, except for about one in 500 (``execution.scan.searched_copies``).

Rejected alternatives: Storing the names themselves would wake no copy at all, but would need a second implementation of
matchers and of the names of OTLP. The segments' filters of words fail for one slice in 256, so they rule out no large
copy. Summaries within segments would be paid for at every merge, and would not know of deleted rows.
"""
