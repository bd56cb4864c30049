"""Lists seed addresses from the account's running EC2 instances, filtered as CrateDB filters them.

It reads these settings under ``discovery.ec2.``: ``access_key``, ``secret_key``, ``endpoint``, ``region``, ``groups``,
``any_group``, ``host_type`` (``private_ip``, ``public_ip``, ``private_dns``, ``public_dns``), ``availability_zones``
and ``tag.<name>``. The addresses have the default transport port.

It needs the extra ``ec2`` (botocore, which signs the requests and finds credentials in the usual AWS
locations). The calls block, so run them on a worker thread.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from cratepy.cluster.discovery.addresses import DEFAULT_PORT, SeedError
from cratepy.cluster.transport.network import Address
from cratepy.errors import describe_missing_extra

#: The pages of a response that are read.
SEED_EC2_PAGES_MAX: Final = 20

_TIMEOUT_S: Final = 3
_HOST_TYPES: Final = {
    "private_ip": "PrivateIpAddress",
    "public_ip": "PublicIpAddress",
    "private_dns": "PrivateDnsName",
    "public_dns": "PublicDnsName",
}
_DEFAULT_REGION: Final = "us-east-1"


def list_instance_addresses(settings: Mapping[str, Any]) -> Sequence[Address]:
    """Query EC2 and return the addresses of the instances that match the settings. Raise SeedError on failure."""
    try:
        import botocore.config
        import botocore.exceptions
        import botocore.parsers
        import botocore.session
    except ImportError as error:
        raise SeedError(describe_missing_extra("Discovery through EC2", "ec2")) from error
    host_type = str(settings.get("host_type", "private_ip"))
    if host_type not in _HOST_TYPES:
        raise SeedError(f"[discovery.ec2.host_type] must be one of {', '.join(_HOST_TYPES)}, got [{host_type}]")
    endpoint = settings.get("endpoint")
    if endpoint and "://" not in str(endpoint):
        endpoint = f"https://{endpoint}"
    try:
        client = botocore.session.Session().create_client(
            "ec2",
            region_name=settings.get("region", _DEFAULT_REGION),
            endpoint_url=endpoint,
            aws_access_key_id=settings.get("access_key"),
            aws_secret_access_key=settings.get("secret_key"),
            config=botocore.config.Config(
                connect_timeout=_TIMEOUT_S, read_timeout=_TIMEOUT_S, retries={"total_max_attempts": 1}
            ),
        )
        pages = client.get_paginator("describe_instances").paginate(Filters=_build_filters(settings))
        read = islice(pages, SEED_EC2_PAGES_MAX)
        found = [instance for page in read for r in page.get("Reservations", ()) for instance in r.get("Instances", ())]
    except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError, ValueError) as error:
        raise SeedError(f"EC2: {error}") from error
    except botocore.parsers.ResponseParserError as error:
        raise SeedError(f"EC2: an answer that is none of its API: {error}") from error
    hosts = (instance.get(_HOST_TYPES[host_type]) for instance in found if _is_in_groups(instance, settings))
    return [(host, DEFAULT_PORT) for host in hosts if host]


def _build_filters(settings: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Build the EC2 API filters for running or pending instances in the configured zones with the given tags."""
    filters: list[dict[str, Any]] = [{"Name": "instance-state-name", "Values": ["running", "pending"]}]
    zones = list(_split_names(settings.get("availability_zones", "")))
    if zones:
        filters.append({"Name": "availability-zone", "Values": zones})
    for name, value in settings.items():
        if name.startswith("tag."):
            filters.append({"Name": f"tag:{name.removeprefix('tag.')}", "Values": list(_split_names(value))})
    return filters


def _is_in_groups(instance: Mapping[str, Any], settings: Mapping[str, Any]) -> bool:
    """Return True if the instance is in any of the configured security groups, or in all of them if ``any_group`` is
    false.
    """
    wanted = set(_split_names(settings.get("groups", "")))
    has = {group.get(key) for group in instance.get("SecurityGroups", ()) for key in ("GroupName", "GroupId")}
    if str(settings.get("any_group", "true")).lower() == "true":
        return not wanted or bool(wanted & has)
    return wanted <= has


def _split_names(value: Any) -> Iterator[str]:
    """Return the non-empty, stripped items of a list or a comma-separated string."""
    parts = value if isinstance(value, list) else str(value).split(",")
    return (text for text in (str(part).strip() for part in parts) if text)
