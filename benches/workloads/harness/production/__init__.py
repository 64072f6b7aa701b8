"""The tables, views and faults of `production`."""
