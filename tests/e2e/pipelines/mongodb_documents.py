"""Compares documents in Relaxed Extended JSON."""

import json


def documents(parsed):
    """Texts that keep the order of fields and the types of numbers, in an order of their own."""
    return sorted(map(json.dumps, parsed))
