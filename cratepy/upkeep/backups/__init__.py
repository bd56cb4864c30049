"""Runs snapshot policies on the master, and keeps the record of each repository's last good snapshot true.

A policy must recognize its own snapshots. Their ids are a hash of the policy's random id, the cluster's uuid and the
snapshot's name. It orders them by the number of their execution, so that clocks need not agree, and asks the repository
which are good before it drops any. A list in the cluster state would grow, and would disagree with a repository that
has moved.
"""
