"""Clusters on this machine, their stores, and the measurements of `cluster`."""
