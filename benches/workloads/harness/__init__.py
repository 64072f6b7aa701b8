"""The modules that the workloads are built from."""
