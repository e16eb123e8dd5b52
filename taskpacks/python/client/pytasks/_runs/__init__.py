"""Runs: the calls that belong together, with their counts, their output, and the results of an earlier start."""
