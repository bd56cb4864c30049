"""Forwards until the last importer has moved."""

from cratepy.outbound.access_policy import ExternalAccessPolicy as ExternalAccessPolicy
