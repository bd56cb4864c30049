"""Tests the manifests against a real control plane of Kubernetes (``make kubernetes``)."""
