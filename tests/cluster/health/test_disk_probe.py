"""Tests what the probe measures when the disk fails, hangs and recovers."""

from __future__ import annotations

import errno
import os
import threading
from unittest import mock

import trio
import trio.testing

from cratepy.cluster.health import disk_probe
from cratepy.cluster.health.disk_probe import PROBE_RECENT_S, DiskProbe, probe
from cratepy.storage.io.filesystem import RealFileSystem


def test_a_probe_leaves_nothing_behind(tmp_path):
    probe(tmp_path, RealFileSystem())
    assert list(tmp_path.iterdir()) == []


def test_an_error_counts_until_a_probe_succeeds_and_a_full_disk_is_none(tmp_path):
    disk, errors = DiskProbe(tmp_path, RealFileSystem(), lambda: 0.0), []
    for number in (None, errno.ENOSPC, errno.EIO, None):
        with mock.patch.object(disk_probe, "probe", side_effect=number and OSError(number, os.strerror(number))):
            trio.run(disk._probe_once)
        errors.append(disk.error)
    assert errors == [None, None, "Input/output error", None]


def test_a_hanging_probe_is_measured_while_it_hangs_and_remembered_for_a_while(tmp_path):
    now, goes_on = mock.Mock(return_value=0.0), threading.Event()
    disk = DiskProbe(tmp_path, RealFileSystem(), now)

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(disk._probe_once)
            await trio.testing.wait_all_tasks_blocked()
            now.return_value = 7.0
            while_hanging_s = disk.latest_s
            goes_on.set()
        assert while_hanging_s == disk.latest_s == 7
        await disk._probe_once()
        assert (disk.latest_s, disk.longest_recent_s) == (0, 7)
        now.return_value += PROBE_RECENT_S
        await disk._probe_once()
        assert disk.longest_recent_s == 0

    with mock.patch.object(disk_probe, "probe", side_effect=lambda *_: goes_on.wait()):
        trio.run(main)
