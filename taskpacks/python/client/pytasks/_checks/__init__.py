"""Warns when a call on the cluster may differ from the local call. Nothing here changes what a call does."""
