"""Tests the repositories of cold partitions on simulated clusters, where disks and days are cheap."""
