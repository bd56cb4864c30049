"""Tests that a container's limits are read from its control groups, for either version and any mount layout.

The tests use copies of the kernel's files in a temporary directory.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cratepy.resources import machine
from tests.named_limits import limits

MIB = limits.MIB
MACHINE = machine.memory_bytes(Path("/nowhere"))


def _write(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


V2_MOUNT = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"


def test_without_control_groups_the_machine_is_the_limit(tmp_path: Path) -> None:
    assert machine.memory_bytes(tmp_path) == MACHINE > MIB
    assert machine.processors(tmp_path) == len(os.sched_getaffinity(0))


@pytest.mark.parametrize(
    ("own", "parent", "expected"),
    [("64", "96", 64), ("max", "96", 96), ("96", "32", 32), ("max", "max", None)],
)
def test_the_smallest_limit_among_a_group_and_its_parents_applies(
    tmp_path: Path, own: str, parent: str, expected: int | None
) -> None:
    def size(text: str) -> str:
        return text if text == "max" else str(int(text) * MIB)

    root = _write(
        tmp_path,
        {
            "proc/self/cgroup": "0::/system.slice/crate.service\n",
            "proc/self/mountinfo": V2_MOUNT,
            "sys/fs/cgroup/system.slice/memory.max": size(parent) + "\n",
            "sys/fs/cgroup/system.slice/crate.service/memory.max": size(own) + "\n",
            "sys/fs/cgroup/system.slice/crate.service/memory.high": "max\n",
            "sys/fs/cgroup/system.slice/cpu.max": "max 100000\n",
            "sys/fs/cgroup/system.slice/crate.service/cpu.max": "50000 100000\n",
        },
    )
    assert machine.memory_bytes(root) == (MACHINE if expected is None else expected * MIB)
    assert machine.processors(root) == 1


def test_memory_high_limits_the_available_memory(tmp_path: Path) -> None:
    root = _write(
        tmp_path,
        {
            "proc/self/cgroup": "0::/\n",  # a container with its own cgroup namespace
            "proc/self/mountinfo": V2_MOUNT,
            "sys/fs/cgroup/memory.max": str(96 * MIB),
            "sys/fs/cgroup/memory.high": str(80 * MIB),
        },
    )
    assert machine.memory_bytes(root) == 80 * MIB


def test_a_cgroup_v1_container_sees_its_group_as_the_root(tmp_path: Path) -> None:
    """The group's path is the one outside the container, and the mount's root is the prefix that the container does not
    see.
    """
    options = "rw,nosuid master:11 - cgroup cgroup rw"
    root = _write(
        tmp_path,
        {
            "proc/self/cgroup": (
                "9:name=systemd:/docker/ab\n4:memory:/docker/ab\n2:cpu,cpuacct:/docker/ab/inner\n0::/\n"
            ),
            "proc/self/mountinfo": (
                f"40 32 0:33 /docker/ab /sys/fs/cgroup/memory {options},memory\n"
                f"41 32 0:34 /docker/ab /sys/fs/cgroup/cpu,cpuacct {options},cpu,cpuacct\n"
                "42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
            ),
            "sys/fs/cgroup/memory/memory.limit_in_bytes": f"{48 * MIB}\n",
            "sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us": "100000\n",
            "sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us": "100000\n",
            "sys/fs/cgroup/cpu,cpuacct/inner/cpu.cfs_quota_us": "-1\n",
            "sys/fs/cgroup/cpu,cpuacct/inner/cpu.cfs_period_us": "100000\n",
        },
    )
    assert machine.memory_bytes(root) == 48 * MIB
    assert machine.processors(root) == 1


def test_the_huge_number_that_cgroup_v1_uses_for_unlimited_is_ignored(tmp_path: Path) -> None:
    root = _write(
        tmp_path,
        {
            "proc/self/cgroup": "4:memory:/\n",
            "proc/self/mountinfo": "40 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n",
            "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
        },
    )
    assert machine.memory_bytes(root) == MACHINE


def test_malformed_cgroup_files_impose_no_limit(tmp_path: Path) -> None:
    root = _write(
        tmp_path,
        {
            "proc/self/cgroup": "nonsense\n0::/../other\n",
            "proc/self/mountinfo": f"short\n{V2_MOUNT}",
            "sys/fs/cgroup/memory.max": "many\n",
            "sys/fs/cgroup/cpu.max": "\n",
        },
    )
    assert machine.memory_bytes(root) == MACHINE
    assert machine.processors(root) == len(os.sched_getaffinity(0))
