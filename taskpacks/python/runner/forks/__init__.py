"""Loads a script once, and forks its workers from that process, the template."""
