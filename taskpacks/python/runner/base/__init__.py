"""What all parts of a worker use: the pipes to the node, errors, logs, and the import of a pack's files."""
