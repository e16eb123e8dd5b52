"""A module that calls get only as an argument."""

ANSWER = 42
