"""Converts arguments from JSON to the types that a task declares, and results to JSON."""
