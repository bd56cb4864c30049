"""Makes the pages of docs/reference out of the registries; a node computes their examples."""
