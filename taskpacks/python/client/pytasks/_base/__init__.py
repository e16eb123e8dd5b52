"""What all other layers use: the link to the node inside a task, errors, and the forms of texts that people write.

Each worker imports this package and several others when it starts, so their __init__.py files have no code."""
