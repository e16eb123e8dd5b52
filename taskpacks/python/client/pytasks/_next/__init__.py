"""Subpackages are part of the client."""
