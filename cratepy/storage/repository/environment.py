"""Hides the node's own cloud credentials and settings from the object store library."""

from __future__ import annotations

import os
from typing import Final

#: The builders of the Rust crate ``object_store`` read every variable with one of these prefixes (``from_env``).
_PREFIXES: Final = ("AWS_", "AZURE_", "GOOGLE_", "SERVICE_ACCOUNT", "IDENTITY_", "MSI_")


def hide_cloud_variables() -> None:
    """Remove the cloud variables from the environment that native libraries see. Call it before making a store.

    ``obstore`` starts every store from the environment, and no option can unset a token or an endpoint that it found
    there. ``os.environ`` is a copy and keeps the variables, so Python code such as the EC2 discovery still reads them.
    """
    for name in list(os.environ):
        if name.upper().startswith(_PREFIXES):
            os.unsetenv(name)
