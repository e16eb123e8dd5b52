"""Imports a pack, a script or an application, and describes its tasks to the node."""
