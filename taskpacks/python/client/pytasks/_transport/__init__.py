"""Talks to the nodes: connections, tokens, retries and uploads. Start reading in nodes.py."""
