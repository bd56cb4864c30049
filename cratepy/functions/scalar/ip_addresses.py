"""Compares IP addresses and tests them against CIDR blocks.

Addresses sort numerically, with an IPv4 address treated as its IPv6 form (``::ffff:a.b.c.d``), as in CrateDB's index.
:func:`cratepy.types.ip_addresses.address_sort_key` gives the sort key of one address; this module handles Arrow arrays.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    null_mask,
    string_scalar,
    to_mask,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.ip_addresses import address_sort_key


def in_network(address: str, block: str) -> bool:
    """Return True if the IP address is in the CIDR block."""
    return ipaddress.ip_address(address) in _parse_network(block)


def _find_network_end(block: str, is_last: bool) -> str:
    """Return the sort key of the first or the last address of a CIDR block."""
    network = _parse_network(block)
    address = network.broadcast_address if is_last else network.network_address
    return address_sort_key(str(address).partition("%")[0])  # A scope, as in "fe80::%eth0", has no order.


def _parse_network(block: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network:
    """Parse a CIDR block, which may have a short IPv4 prefix such as ``192.168/16``."""
    prefix, slash, length = block.partition("/")
    if slash and ":" not in prefix:
        prefix += ".0" * (3 - prefix.count("."))
    try:
        return ipaddress.ip_network(f"{prefix}/{length}" if slash else prefix, strict=False)
    except ValueError as error:
        raise SQLParseError(f"Invalid CIDR block: {block}") from error


def in_network_kernel(addresses: Any, blocks: Any) -> PartialResult | None:
    """Test an array of addresses against one constant IPv4 CIDR block, or return None if this kernel does not apply.

    Rows with IPv6 addresses are marked for the row-by-row fallback.
    """
    block = constant_value_of(blocks)
    if block is None or addresses.null_count == len(addresses) or (network := _parse_network(block)).version != 4:
        return None
    values, is_ipv6 = _ipv4_numbers(addresses)
    is_inside = (values & int(network.netmask)) == int(network.network_address)
    return PartialResult(pa.array(is_inside, mask=null_mask(addresses)), is_ipv6)


def _ipv4_numbers(addresses: Any) -> tuple[np.ndarray, np.ndarray]:
    """Return the addresses as 32-bit integers, and a mask of the IPv6 addresses, for which the integer is 0."""
    plain = as_large_string(addresses)
    is_ipv6 = pc.match_substring(plain, ":")
    octets = pc.split_pattern(pc.if_else(is_ipv6.fill_null(True), string_scalar("0.0.0.0"), plain), ".").flatten()
    return octets.cast(pa.uint8()).to_numpy().view(">u4"), to_mask(is_ipv6)


def address_sort_keys(addresses: Any) -> Any:
    """Return the sort key of each IP address in an array, computing it once per distinct address."""
    encoded = addresses.cast(pa.string()).dictionary_encode()
    known = [None if address is None else address_sort_key(address) for address in encoded.dictionary.to_pylist()]
    return pa.array(known, pa.string()).take(encoded.indices)


def make_address_comparison(comparison: str) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any] | None]:
    """Return a kernel factory for the Arrow comparison with this name (``less``, ``greater_equal`` …) on IP addresses.

    The factory returns None for arguments of other types.
    """

    def kernel(left: Any, right: Any) -> Any:
        compare = getattr(pc, comparison)
        (first, is_first_ipv6), (second, is_second_ipv6) = _ipv4_numbers(left), _ipv4_numbers(right)
        if is_first_ipv6.any() or is_second_ipv6.any():
            return compare(address_sort_keys(left), address_sort_keys(right))
        return compare(pa.array(first.astype(np.uint32), mask=null_mask(left, right)), second.astype(np.uint32))

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
        if arguments[0].kind != TypeKind.IP:
            return None
        return kernel

    return choose


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(name="host", signatures=signatures("ip -> text"), row=str, sql="{0}", can_raise=False),
    Declaration(
        name="family",
        signatures=signatures("ip -> integer"),
        row=lambda address: 6 if ":" in address else 4,
        can_raise=False,
    ),
    Declaration(
        name="_address_order",
        signatures=signatures("ip -> text"),
        row=address_sort_key,
        arrow=lambda _arguments, _result: lambda addresses: address_sort_keys(addresses).cast(pa.string_view()),
    ),
    Declaration(name="_network_order", signatures=signatures("text,boolean -> text"), row=_find_network_end),
)
