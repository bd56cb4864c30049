"""Tests that a copy of a data directory is told from the original, and a restart from both."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest import mock

import pytest

from cratepy.cluster.state.location import compare_locations
from cratepy.cluster.state.node_directory import NodeDirectory
from cratepy.resources import machine


def _fingerprint(path: Path, *, version: str = "1.0.0", boot="first", cards=("card",), addresses=("10.0.0.1",)) -> str:
    with mock.patch.multiple(
        machine, identify_boot=lambda: boot, list_network_cards=lambda: cards, list_addresses=lambda: addresses
    ):
        directory = NodeDirectory(path / "nodes" / "0", new_node_id="node", version=version)
    directory.close()
    return directory.location.fingerprint


@pytest.mark.parametrize(
    ("before", "after", "likeness"),
    [
        ({}, {"version": "2.0.0"}, "same boot"),
        ({}, {"boot": "second", "addresses": ("10.0.0.2",)}, "same machine"),
        ({}, {"boot": "second", "cards": ("other",)}, "elsewhere"),
        ({"cards": ()}, {"cards": ()}, "same boot"),
        ({"cards": ()}, {"cards": (), "boot": "second"}, "elsewhere"),
        ({"cards": ()}, {"cards": (), "addresses": ("10.0.0.2",)}, "elsewhere"),
    ],
)
def test_the_same_files_are_judged_by_their_machine(tmp_path: Path, before, after, likeness: str) -> None:
    assert compare_locations([_fingerprint(tmp_path, **before)], [_fingerprint(tmp_path, **after)]) == likeness


def test_a_copy_is_elsewhere_even_under_the_name_of_the_original(tmp_path: Path) -> None:
    recorded = _fingerprint(tmp_path / "data")
    (tmp_path / "data").rename(tmp_path / "original")
    shutil.copytree(tmp_path / "original", tmp_path / "data")
    assert compare_locations([recorded], [_fingerprint(tmp_path / "data")]) == "elsewhere"


def test_only_real_cards_with_permanent_addresses_name_a_machine(tmp_path: Path) -> None:
    for name, assigned, has_device in (("eth0", "0", True), ("wlan0", "1", True), ("veth0", "0", False)):
        card = tmp_path / "sys/class/net" / name
        (card / "device" if has_device else card).mkdir(parents=True)
        (card / "address").write_text(f"address of {name}\n")
        (card / "addr_assign_type").write_text(f"{assigned}\n")
    assert machine.list_network_cards(tmp_path) == ["address of eth0"]
